# SPDX-License-Identifier: Apache-2.0
"""Paho for Java begins a QoS 2 job at its PUBREL, and closes the connection when the job throws."""

import random

import pytest

from clients.applications.programs import paho_java_worker
from harness.backup import Operator, url
from harness.ctl import Ctl
from harness.site import Site
from harness.traffic.crew import Crew
from harness.waiting import until

pytestmark = pytest.mark.full

JOBS = 10_000


@pytest.mark.parametrize("node_count", [1, 3])
def test_exactly_the_fatal_jobs_of_paho_java_become_dead_letters(keep, run, tmp_path, node_count):
    operator, fatal = Operator(tmp_path), {*random.Random(5).sample(range(5000), 5), *range(7000, 7005)}
    site = keep(Site(tmp_path / "site", node_count, {"mqtt": {"shared": {"max-attempts": 5}}, **operator.settings}))
    ctl = Ctl(tmp_path, url(site.nodes[0]), "--token-file", operator.token_file)
    crew = keep(Crew(site.nodes))
    workers = [run(paho_java_worker(site.nodes[-at].endpoint.port, f"paho-{at}", crew.filter, *fatal)) for at in range(2)]
    for worker in workers:
        worker.expect("subscribed", seconds=60)
    for _ in range(10):
        crew.publish(JOBS // 10, qos=2)

    def done():
        return {int(job) for worker in workers for job in worker.events("done")}

    def letters():
        return sorted(int(letter["payload"]) for letter in ctl.json("dead-letters", "group/workers"))

    until(lambda: len(done()), (JOBS - len(fatal)).__eq__, "the other jobs are done", 180)
    assert until(letters, lambda found: len(found) >= len(fatal), "the fatal jobs are set aside", 60) == sorted(fatal)
    assert sum(len(worker.events("throws")) for worker in workers) <= len(fatal) * (5 + 2)
