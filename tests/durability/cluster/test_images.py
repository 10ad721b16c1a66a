# SPDX-License-Identifier: Apache-2.0
"""Three nodes that are restored from disk images, of which the third is newer than the others by a Raft snapshot."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, unique
from harness.broker import ExitedAtStart
from harness.cluster import await_equal_tables, running
from harness.faults.scrubbing import HEALING_SECONDS, send, store_queues, take_queue
from harness.http import Api
from harness.sessions import admitted, attempt
from harness.snapshots import LONG_TOPIC, fill_log

pytestmark = pytest.mark.full

MESSAGES, BANNED = 20, 0x8A


def restore(cluster):
    """Leaves all nodes stopped. Returns each node's sessions; the first two nodes have only half of their messages."""
    topics = [store_queues(node, 1, MESSAGES) for node in cluster.nodes]
    cluster.await_copies()
    cluster.kill()
    images = [shutil.copytree(cluster.directory / str(place), cluster.directory / f"image{place}") for place in (0, 1)]
    cluster.bring_back(*cluster.places)
    for node, of_node in zip(cluster.nodes, topics, strict=True):
        send(node, of_node, range(MESSAGES, 2 * MESSAGES))
    fill_log(cluster, LONG_TOPIC)
    cluster.kill()
    for place, image in enumerate(images):
        shutil.rmtree(cluster.directory / str(place))
        image.rename(cluster.directory / str(place))
    cluster.settings["start_seconds"] = HEALING_SECONDS
    return topics


def assert_queues(cluster, topics, count):
    for place in cluster.places:
        cluster.await_copies(place, HEALING_SECONDS)
    await_equal_tables(cluster)
    for node, of_node in zip(cluster.nodes, topics, strict=True):
        for name, topic in of_node.items():
            assert take_queue(node, name, topic) == list(range(count))


def test_a_node_with_a_newer_image_joins_anew(tmp_path):
    with running(tmp_path) as cluster:
        topics = restore(cluster)
        cluster.bring_back(0, 1)
        Api(cluster.nodes[0]).post("/api/v1/mqtt/blacklist/intruder")
        with pytest.raises(ExitedAtStart, match="a history that its cluster does not have.*--replace-dead"):
            cluster.spawn(2)

        cluster.cluster["replace-dead"] = True
        cluster.bring_back(2)
        assert attempt(cluster.nodes[2], V5, "intruder")[1].reason == BANNED
        topic = unique("t/")
        watcher, publisher = (admitted(cluster.nodes[place], V5, unique("c"))[0] for place in (0, 2))
        watcher.subscribe(topic, 1)
        assert publisher.publish(topic, b"from the third", qos=1).reason == 0
        assert watcher.expect_message().payload == b"from the third"
        assert_queues(cluster, topics, MESSAGES)


def test_nothing_is_lost_if_the_newest_image_starts_first(tmp_path):
    with running(tmp_path) as cluster:
        topics = restore(cluster)
        with ThreadPoolExecutor(1) as pool:
            # its store is older than one copy, so it gets ready only once the other copy is there too
            first = pool.submit(cluster.bring_back, 0)
            cluster.bring_back(2)
            cluster.bring_back(1)
            first.result()
        assert_queues(cluster, topics, 2 * MESSAGES)
