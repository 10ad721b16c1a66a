# SPDX-License-Identifier: Apache-2.0
"""Which seeds a test plays."""

import os
import sys

import pytest

from harness.broker import binary

VARIABLES = ("DIFFERENTIAL_SEEDS", "DIFFERENTIAL_EVENT_SEEDS")


def seeds(variable, full, in_ci=()):
    """The seeds that the variable names, such as `7,300-399`. If only the other variable is set, there are none."""
    if any(map(os.environ.get, VARIABLES)):
        spans = (span.split("-") for span in os.environ.get(variable, "").split(",") if span)
        return [seed for span in spans for seed in range(int(span[0]), int(span[-1]) + 1)]
    return [pytest.param(seed, marks=() if seed in in_ci else pytest.mark.full) for seed in full]


def replay_line(variable, seed, request):
    command = f"{sys.executable} -m pytest -c tests/pytest.ini tests/protocol/differential -k {request.node.originalname}"
    return f"{variable}={seed} CORQTT_BIN={binary()} {command}"
