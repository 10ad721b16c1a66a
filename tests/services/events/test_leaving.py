# SPDX-License-Identifier: Apache-2.0
"""A node that leaves hands over its webhooks' backlog and its dead letters, and those of a dead node are adopted."""

import gzip
from pathlib import Path

import pytest

from harness.bridges.brokers import bridge, rule
from harness.cluster import place_of
from harness.outputs.leaving import LOST, WAYS, leavers
from harness.outputs.presence import until
from harness.problems import LETTERS, letters
from harness.sessions import HASTY
from services.events.test_receivers import fails_for
from services.events.test_webhooks import PUBLISHES, numbers

FORMAT_3 = Path(__file__).parent / "buffer-format-3"
BACKEND = "webhook/backend"
COUNT = 300
ALL_NUMBERS = list(range(COUNT))


def with_webhook(receiver, places=range(3), **keys):
    return lambda place: {"events": {"webhooks": [receiver.webhook(events=PUBLISHES, **keys)] if place in places else []}}


def with_drain_timeout(time, blocks):
    return lambda place: blocks(place) | {"mqtt": {"limits": {"drain-timeout": time}}}


def await_all(receiver, count):
    until(lambda: len({event["id"] for event in receiver.events}) >= count, f"the receiver has {count} different events")
    return receiver.events


@pytest.mark.parametrize("way", [WAYS[0], *(pytest.param(way, marks=pytest.mark.full) for way in WAYS[1:])])
def test_a_node_leaves_while_the_receiver_is_down(tmp_path, absent, way):
    with leavers(tmp_path, way, with_webhook(absent)) as cluster:
        cluster.publish(2, "pump", COUNT)
        cluster.leave(2)
        events = absent.open().await_events(COUNT)
        cluster.await_healthy()
        assert numbers(events) == {"pump": ALL_NUMBERS} and len(absent.events) == COUNT
        assert {event["node"] for event in events} == {"node3"}


@pytest.mark.full
def test_a_receiver_that_hangs_is_not_waited_for(tmp_path, receiver):
    receiver.answer = lambda _request: None
    with leavers(tmp_path, "flag", with_drain_timeout("8s", with_webhook(receiver, timeout="60s"))) as cluster:
        cluster.publish(2, "pump", COUNT)
        until(lambda: receiver.requests, "a request hangs")
        receiver.answer = lambda _request: 200
        cluster.leave(2)
        assert numbers(receiver.await_events(COUNT)) == {"pump": ALL_NUMBERS}
        cluster.await_healthy()


@pytest.mark.full
def test_an_event_keeps_its_id_through_two_hand_overs(tmp_path, receiver):
    receiver.answer = lambda _request: 503
    with leavers(tmp_path, "roster", with_webhook(receiver, batch=COUNT)) as cluster:
        for client_id in "abc":
            cluster.publish(2, client_id, 1)

        def tried():
            return {event["id"]: event for request in list(receiver.requests) for event in request.events}

        until(lambda: len(tried()) == 3, "each event was tried")
        first_attempts = tried()
        cluster.leave(2)
        (queue,) = cluster.queues(BACKEND)
        cluster.leave(place_of(queue["node"]))
        receiver.answer = lambda _request: 200
        assert {event["id"]: event for event in receiver.await_events(3)} == first_attempts


@pytest.mark.full
@pytest.mark.parametrize("way", ["roster", "flag"])
def test_two_nodes_leave_together(tmp_path, absent, way):
    with leavers(tmp_path, way, with_webhook(absent, batch=100)) as cluster:
        for place in cluster.places:
            cluster.publish(place, f"pump{place}", COUNT)
        cluster.leave(1, 2)
        assert numbers(absent.open().await_events(3 * COUNT)) == {f"pump{place}": ALL_NUMBERS for place in range(3)}
        until(lambda: ["has a single copy" in text for text in cluster.problems()] == [True], "only the copies are missed")
        assert cluster.first_running.metric(LOST) == 0


@pytest.mark.full
def test_the_events_of_a_waiting_client_keep_their_order(tmp_path, receiver):
    receiver.answer = fails_for("bad", 500)
    with leavers(tmp_path, "ctl", with_webhook(receiver, batch=50)) as cluster:
        cluster.publish(2, "bad", COUNT)

        def is_waiting():
            cluster.publish(2, "good", 1)
            return any(each["waiting_clients"] for each in cluster.api().get("/api/v1/webhooks"))

        until(is_waiting, "the client waits aside")
        receiver.close()
        cluster.publish(2, "bad", COUNT)
        cluster.leave(2)
        receiver.answer = lambda _request: 200
        receiver.open()
        until(lambda: len(numbers(receiver.events)["bad"]) == 2 * COUNT, "all events have come")
        assert numbers(receiver.events)["bad"] == 2 * ALL_NUMBERS
        cluster.await_healthy()


@pytest.mark.full
def test_dead_letters_of_a_webhook_and_a_bridge_can_be_sent_again_by_another_node(tmp_path, receiver, spawn):
    receiver.answer, remote = fails_for("bad", 422), spawn()

    def blocks(place):
        hub = bridge(remote.port, rule("big"), max_packet_size=128)
        return with_webhook(receiver, topics=["t"])(place) | {"mqtt": {"bridges": [hub]}}

    with leavers(tmp_path, "roster", blocks) as cluster:
        cluster.publish(2, "bad", 3)
        cluster.publish(2, "camera", 2, size=200, topic="big")

        def holders():
            return {each["source"]: (each["node"], each["count"]) for each in cluster.api().get(LETTERS)}

        def are_set_aside():
            cluster.publish(2, "good", 1)
            return [count for _, (_, count) in sorted(holders().items())] == [2, 3]

        def contents():
            found = {source: letters(cluster.api(), source, node=node) for source, (node, _) in holders().items()}
            return {source: [letter | {"id": None} for letter in each] for source, each in found.items()}

        until(are_set_aside, "all are dead letters")
        before = contents()
        # the bridge may run on any node
        cluster.nodes[0].stop()
        cluster.bring_back(0)
        cluster.await_votes()
        assert "node1" not in {node for node, _ in holders().values()}
        cluster.leave(1, 2)
        assert contents() == before
        receiver.answer = lambda _request: 200
        assert cluster.api().post(f"{LETTERS}/resend", source=BACKEND)["sent"] == 3
        assert numbers(receiver.events)["bad"] == [0, 1, 2]


@pytest.mark.full
def test_a_rolling_restart_sends_no_event_twice(tmp_path, receiver):
    with leavers(tmp_path, "roster", with_webhook(receiver, batch=100)) as cluster:
        for place in cluster.places:
            cluster.publish(place, f"pump{place}", 10 * COUNT)
            cluster.nodes[place].stop()
            cluster.bring_back(place)
            cluster.await_votes()
        events = await_all(receiver, 30 * COUNT)
        assert len(events) == 30 * COUNT
        assert numbers(events) == {f"pump{place}": list(range(10 * COUNT)) for place in range(3)}


@pytest.mark.full
def test_peers_without_the_webhook_keep_its_events_until_they_have_it(tmp_path, absent):
    with leavers(tmp_path, "ctl", with_webhook(absent, places=(2,))) as cluster:
        cluster.publish(2, "pump", COUNT)
        cluster.leave(2)
        (queue,) = cluster.queues(BACKEND)
        assert (queue["state"], queue["count"]) == ("removed", COUNT)
        assert f"the output {BACKEND} is no longer in the settings" in cluster.ctl.run("status", status=None).stdout

        cluster.blocks = with_webhook(absent)
        for place in range(2):
            cluster.nodes[place].stop()
            cluster.bring_back(place)
            cluster.await_ready(0, 1)
        assert numbers(absent.open().await_events(COUNT)) == {"pump": ALL_NUMBERS}
        cluster.await_healthy()


@pytest.mark.full
def test_peers_take_a_backlog_beyond_their_limit_and_drop_nothing(tmp_path, absent):
    blocks = with_webhook(absent, batch=100, buffer={"disk-bytes": "1MiB"})
    with leavers(tmp_path, "roster", blocks) as cluster:
        for place in cluster.places:
            cluster.publish(place, f"pump{place}", 700, size=1000)
        cluster.leave(2)
        queues = sorted((queue["count"], queue["state"]) for queue in cluster.queues(BACKEND))
        assert sorted((row["count"], row["lost"]) for row in cluster.ctl.json("backlogs")) == [(700, False), (1400, False)]
        assert queues == [(700, "open"), (1400, "full")]
        assert numbers(absent.open().await_events(2100)) == {f"pump{place}": list(range(700)) for place in range(3)}
        cluster.await_healthy()


@pytest.mark.full
@pytest.mark.parametrize("removal", ["ctl", "roster", "node-forget-timeout"])
def test_the_backlog_of_a_dead_node_outlives_its_removal(tmp_path, absent, removal):
    keys = HASTY | ({"node-forget-timeout": "5s"} if removal == "node-forget-timeout" else {})
    with leavers(tmp_path, removal if removal in WAYS else "ctl", with_webhook(absent, batch=100), cluster=keys) as cluster:
        cluster.publish(2, "pump", COUNT)
        cluster.nodes[2].kill()
        if removal == "ctl":
            cluster.ctl.run("remove", "node3", "--yes", "--wait")
        cluster.write_roster(range(2))
        until(lambda: "node3" not in cluster.members(), "the node is removed")
        assert numbers(absent.open().await_events(COUNT)) == {"pump": ALL_NUMBERS}
        cluster.await_healthy()


@pytest.mark.full
@pytest.mark.parametrize("victim", [None, "taker", "giver"])
def test_a_long_backlog_is_whole_although_a_node_is_killed_midway(tmp_path, absent, victim):
    count = 5000
    with leavers(tmp_path, "flag", with_drain_timeout("120s", with_webhook(absent, batch=100))) as cluster:
        cluster.publish(2, "pump", count, size=10_000)

        def takers():
            return [place for place in range(2) if cluster.nodes[place].metric("corqtt_store_written_bytes_total") > 2 << 20]

        assert takers() == []
        cluster.begin_to_leave(2)
        if victim:
            until(takers, "pages have come")
            place = takers()[0] if victim == "taker" else 2
            cluster.nodes[place].kill()
            cluster.bring_back(place)
            cluster.await_ready(place)
        if victim == "giver":
            cluster.await_votes()
            cluster.begin_to_leave(2)
        cluster.nodes[2].wait(120)
        events = await_all(absent.open(), count)
        assert sorted(numbers(events)["pump"]) == list(range(count))
        assert victim is not None or numbers(events)["pump"] == list(range(count))


@pytest.mark.parametrize("store", ["memory", "redb"])
def test_a_buffer_of_format_3_opens(start, receiver, tmp_path, store):
    path = tmp_path / "data" / "events" / "webhooks" / "backend" / "webhook.redb"
    path.parent.mkdir(parents=True)
    path.write_bytes(gzip.decompress((FORMAT_3 / "webhook.redb.gz").read_bytes()))
    start(receiver.webhook(events=PUBLISHES), store=store)
    found = [f"{event['node']} {event['id']} {event['payload']}" for event in receiver.await_events(3)]
    assert found == (FORMAT_3 / "events.txt").read_text().splitlines()
    until(lambda: not path.exists(), "the file is deleted")
