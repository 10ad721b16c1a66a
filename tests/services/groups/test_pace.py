# SPDX-License-Identifier: Apache-2.0
"""The rule of pace, for workers and for subscribers."""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest

from harness import V5, V311, unique
from harness.broker import TARGET, resident_bytes
from harness.outputs.kafka_bridge import publish_numbered
from harness.site import dropped
from harness.traffic.crew import HANGS, Crew
from harness.wire import PUBACK, ack, opened, publish
from services.groups.paced import Habits, Model, work_for

pytestmark = pytest.mark.full

POOL = Habits((1, 2.9, 1.7, 2.3, 3, 1.2, 1.9), threads=16)
# Each client, with more messages than it can work off in a minute.
CLIENTS = {
    "serial": (Habits((0.03, 0.07, 0.05)), 1500),
    "pool": (POOL, 700),
    "distant": (Habits((0.004,), round_trip_seconds=0.1), 17_000),
    "telegraf": (Habits((3,), batch=1000, flush_seconds=10), 25_000),
    "leaves-some": (Habits((0.02,), leaves_one_in=20), 4000),
    "on-receipt": (Habits((0.01,), buffer=100), 7000),
}


@pytest.fixture
def connected(closing):
    return lambda *arguments, **settings: closing(opened(*arguments, **settings)[0])


def test_a_worker_that_has_left_jobs_open_gets_new_ones_after_a_pause(crew):
    worker, failed = crew.hire(HANGS), []

    def finishes(count):
        while worker.inbox:
            if worker.held[0] in (2, 9):
                failed.append(worker.inbox.popleft())
            else:
                worker.finish()
        return len(worker.done) == count

    crew.publish(10)
    crew.until(lambda: finishes(8) and len(failed) == 2, "all jobs are done or have failed")
    crew.work_for(3)
    crew.publish(10)
    crew.until(lambda: finishes(18), "the new jobs are done")


def test_a_worker_with_16_threads_has_the_rate_of_a_subscriber(site, closing, connected):
    topic, habits = unique("jobs"), Habits(POOL.job_seconds, threads=16, receive_maximum=16)
    worker, subscriber = (closing(Model(site.nodes[-1], each, habits)) for each in (f"$share/pool/{topic}", topic))
    publish_numbered(connected(site.nodes[0]), topic, range(300))
    work_for([worker, subscriber], 22)
    print(f"{worker.rate(12):.1f} jobs a second, against {subscriber.rate(12):.1f}")
    assert worker.rate(12) >= 0.9 * subscriber.rate(12) > 6


def test_a_slow_mqtt_js_subscriber_gets_a_burst_on_one_connection(site, connected):
    topic, script = unique("burst"), Path(__file__).with_name("slow_subscriber.js")
    command = ["node", script, f"mqtt://127.0.0.1:{site.nodes[-1].endpoint.port}", topic, "800"]
    environment = {**os.environ, "NODE_PATH": str(TARGET / "test-mqttjs/node_modules")}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as node, contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        assert node.stdout.readline() == "subscribed\n"
        publish_numbered(connected(site.nodes[0]), topic, range(800))
        assert node.communicate(timeout=90)[0] == "800\n"


def test_what_workers_hold_stays_within_memory_max(site, own_site, closing):
    # resident code beyond 16 MiB counts against the limit, and depends on the build
    memory_max = (112 << 20) + max(resident_bytes(site.nodes[0].process.pid, "RssFile"), 16 << 20)
    site = own_site({"mqtt": {"limits": {"memory-max": memory_max}}})
    crew = closing(Crew(site.nodes))
    for _ in range(100):
        # the workers send no PINGREQ, and are silent until all jobs are published
        crew.hire(HANGS, node=site.nodes[0], connect={"keep_alive": 600})
    publisher = crew.publisher()
    for _ in range(300):
        crew.publish(1, via=[publisher], padding=1 << 20)
    crew.work_for(1)
    held = sum(len(worker.inbox) for worker in crew.workers)
    for worker in crew.workers:
        worker.job_seconds = 0.5
    crew.await_each_done_once()
    peak = resident_bytes(site.nodes[0].process.pid, "VmHWM")
    print(f"{held} jobs were held, and the peak is {peak >> 20} of {memory_max >> 20} MiB")
    assert (len(crew.done), held >= 20, peak < memory_max) == (300, True, True)


def test_a_window_loses_no_message_to_the_limit_of_a_queue(spawn, connected):
    broker = spawn(conf="mqtt: {limits: {queue-messages: 10}}")
    subscriber = connected(broker, V311, keep_alive=10)
    subscriber.subscribe("t", 1)
    publish_numbered(connected(broker), "t", range(2000))
    assert [int(subscriber.expect_message().payload.split()[0]) for _ in range(2000)] == list(range(2000))
    assert dropped([broker], r"[\w-]+") == 0


def test_a_subscriber_that_acknowledges_only_full_batches_gets_a_burst(site, connected):
    topic, subscriber = unique("batches"), connected(site.nodes[-1], V311, keep_alive=20)
    subscriber.subscribe(topic, 1)
    for _ in range(3):
        publish_numbered(connected(site.nodes[0]), topic, range(300))
        batch = [subscriber.expect_message(acknowledge=False) for _ in range(300)]
        subscriber.send(*(ack(PUBACK, message.pid) for message in batch))


@pytest.mark.parametrize("qos", [1, 2])
def test_a_member_whose_window_as_a_subscriber_is_full_gets_jobs(site, connected, qos):
    topic, client, publisher = unique("both"), connected(site.nodes[0], V5, keep_alive=20), connected(site.nodes[0])
    client.subscribe(f"{topic}/own", 1)
    client.subscribe(f"$share/both/{topic}/jobs", qos)
    publish_numbered(publisher, f"{topic}/own", range(20))
    for _ in range(20):
        client.expect_message(acknowledge=False)
    publisher.send(publish(V5, f"{topic}/jobs", b"job", qos=qos, pid=1))
    assert client.expect_message().payload == b"job"


def test_six_clients_reach_nine_tenths_of_their_best_rate_within_a_minute(own_site, closing, connected):
    """A member with a fixed window of 2,000 shows the best rate."""
    nodes = own_site({"mqtt": {"shared": {"windows": {"fixed": 2000}}}}).nodes
    publisher, models = connected(nodes[0]), {}
    for name, (habits, count) in CLIENTS.items():
        models[name] = [closing(Model(nodes[-1], prefix + name, habits)) for prefix in ("$share/fixed/", "$share/paced/", "")]
        assert set(publish_numbered(publisher, name, range(count))) == {0}
    work_for([model for three in models.values() for model in three], 60)
    shares = {}
    for name, (best, worker, subscriber) in models.items():
        shares[name] = [round(model.rate(15) / best.rate(15), 2) for model in (worker, subscriber)]
        print(f"{name}: {best.rate(15):.1f} a second at best; as worker and as subscriber {shares[name]} of that")
    assert min(map(min, shares.values())) >= 0.9, shares
