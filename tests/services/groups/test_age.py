# SPDX-License-Identifier: Apache-2.0
"""Old jobs go first, on whichever shard or node they wait."""

import pytest

from harness.traffic.crew import HANGS

pytestmark = pytest.mark.full


def test_the_jobs_beside_a_hung_worker_do_not_wait_for_the_end_of_the_backlog(crew):
    # of so many, one is all but certain to be alone on its shard
    hung = [crew.hire(HANGS) for _ in range(5)]
    worker = crew.hire(0.01)
    first = crew.publish(120, via=[crew.publisher()])
    for each in hung:
        each.unsubscribe(crew.filter)
    crew.publish(400, via=[crew.publisher(crew.nodes[-1])])
    crew.until(lambda: len(worker.done) >= 400, "most jobs are done", 30)
    held = {number for each in hung for number in each.held}
    assert set(first) - held <= set(worker.done)
