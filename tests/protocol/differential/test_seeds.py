# SPDX-License-Identifier: Apache-2.0
"""Whatever a seed's clients get from mosquitto, they get from corqtt. DIFFERENTIAL_SEEDS=7,300-399 chooses the seeds."""

import warnings

import pytest

from protocol.differential.brokers import mosquitto
from protocol.differential.comparison import Comparison
from protocol.differential.exceptions import EXCUSES
from protocol.differential.generator import draw
from protocol.differential.seeds import replay_line, seeds

VARIABLE = "DIFFERENTIAL_SEEDS"


def compare(seed, corqtt, request):
    comparison = Comparison(draw(seed), EXCUSES)
    with mosquitto() as control:
        comparison.record(control)
    if comparison.cut:
        warnings.warn(f"seed {seed} is compared only in part: {comparison.cut}", stacklevel=1)
    is_clean = False
    try:
        if difference := comparison.first_difference(corqtt.nodes):
            print(*(node.log_tail(15) for node in corqtt.nodes), sep="\n")
            replay = replay_line(VARIABLE, seed, request)
            pytest.fail(f"seed {seed}, {comparison.describe(difference)}\nreplay: {replay}", pytrace=False)
        for node in corqtt.nodes:
            assert node.is_running, f"a broker has ended:\n{node.log_tail()}"
        is_clean = not comparison.cut
    finally:
        # Only a scenario's last steps remove its sessions and retained messages.
        if not is_clean:
            corqtt.stop()


@pytest.mark.parametrize("seed", seeds(VARIABLE, range(1, 201), in_ci=(2, 13, 29)))
def test_one_broker(seed, single, request):
    compare(seed, single, request)


@pytest.mark.parametrize("seed", seeds(VARIABLE, range(201, 251), in_ci=(201,)))
def test_three_nodes(seed, three, request):
    compare(seed, three, request)
