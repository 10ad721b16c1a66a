# SPDX-License-Identifier: Apache-2.0
"""What a bridge does when its settings say little: QoS, client id, wills, and retained messages after a partition."""

import shutil
import time

import pytest
import yaml

from harness import V5, wire
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.testbed import until
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.ports import free_ports
from harness.transport import LOOPBACK, listener
from harness.waiting import await_fact
from services.bridges.sites import SIZES, BridgeSite
from services.bridges.test_remotes import retained

SETTLED_SECONDS = 4


@pytest.mark.parametrize("size", SIZES)
def test_a_rule_without_qos_keeps_acknowledged_messages_through_an_outage(bed, size):
    remote = bed.broker("mosquitto")
    link = bed.link(remote)
    link.cut(stays_down=True)
    site = BridgeSite(bed, size, bridge(link.port, {"filter": "up/#"}))
    here, there = bed.client(site.other_node()), bed.client(remote)
    there.subscribe("up/#", qos=2)
    site.await_down()
    for number in range(100):
        here.publish("up/a", b"%d" % number, qos=1 + number % 2)
    link.is_up = True
    site.report()
    assert [(message.payload, message.qos) for message in there.receive(100)] == [(b"%d" % number, 1) for number in range(100)]
    here.publish("up/a", qos=0)
    assert there.receive().qos == 0


@pytest.mark.parametrize("size", SIZES)
def test_a_will_is_forwarded(bed, size):
    remote = bed.broker("mosquitto")
    site = BridgeSite(bed, size, bridge(remote.bridge_port, {"filter": "cp/+/status"}))
    site.report()
    there = bed.client(remote, "cp/#")
    wire.opened(site.other_node(), V5, "mortal", will=wire.will_of(V5, "cp/7/status", b"offline"))[0].reset()
    message = there.receive()
    assert (message.topic, message.payload) == ("cp/7/status", b"offline")


@pytest.mark.parametrize("size", SIZES)
def test_two_sites_with_the_same_names_each_get_their_own_commands(bed, size):
    remote = bed.broker("mosquitto")
    sites = [BridgeSite(bed, size, bridge(remote.bridge_port, rule("cmd", "in", remote=f"{at}/"))) for at in range(2)]
    assert len({site.report()["client_id"] for site in sites}) == 2
    receivers, there = [bed.client(site.other_node(), "cmd") for site in sites], bed.client(remote)
    for number in range(200):
        there.publish(f"{number % 2}/cmd", b"%d" % number, qos=1)
    for at, receiver in enumerate(receivers):
        assert [int(message.payload) for message in receiver.receive(100)] == list(range(at, 200, 2))


def test_the_client_id_stays_when_the_node_is_renamed(bed):
    remote = bed.broker()
    conf, ids = yaml.safe_dump({"mqtt": {"bridges": [bridge(remote.bridge_port, rule("a"))]}}), []
    states = bed.client(remote, "$SYS/broker/connection/+/state")
    for name in ("before", "after"):
        site = SpawnedBroker(
            conf=conf, arguments=["--storage-way=fjall", f"--storage-path={bed.directory}/site", f"--node-name={name}"]
        )
        bed.callback(site.kill)
        ids.append(report(site)["client_id"])
        site.stop()
    assert ids[0] == ids[1]
    assert {message.topic for message in states.receive(4)} == {f"$SYS/broker/connection/{ids[0]}/state"}


@pytest.mark.full
@pytest.mark.parametrize(("name", "size"), [("original", 1), ("copy", 1), ("original", 3)], ids=["alike", "renamed", "three-nodes"])
def test_a_site_and_its_running_copy_end_with_different_ids(bed, name, size):
    remotes = BridgeSite(bed, size).nodes

    def start(folder, node):
        port = remotes[0 if folder == "original" else -1].endpoint.port
        conf = yaml.safe_dump({"mqtt": {"bridges": [bridge(port, rule("cmd", "in"))]}})
        arguments = ["--storage-way=fjall", f"--storage-path={bed.directory / folder}", f"--node-name={node}"]
        site = SpawnedBroker(conf=conf, arguments=arguments)
        bed.callback(site.kill)
        return site

    def ids():
        return [report(site)["client_id"] for site in sites]

    first = report(site := start("original", "original"))["client_id"]
    site.stop()
    shutil.copytree(bed.directory / "original", bed.directory / "copy")
    sites = [start("original", "original"), start("copy", name)]
    await_fact(lambda: len(set(ids())) == 2, "one has taken a new id", 60)
    settled = ids()
    assert first == settled[0] if name == "copy" else first in settled
    receivers, there = [bed.client(site, "cmd") for site in sites], bed.client(remotes[0])
    for number in range(20):
        there.publish("cmd", b"%d" % number, qos=1)
    for receiver in receivers:
        assert [int(message.payload) for message in receiver.receive(20)] == list(range(20))

    for site in sites:
        site.stop()
    sites = [start("original", "original"), start("copy", name)]
    assert ids() == settled


@pytest.mark.full
def test_the_client_id_stays_when_another_node_runs_the_bridge(bed):
    remote = bed.broker()
    site = BridgeSite(bed, 3, bridge(remote.bridge_port, rule("a")))
    before, other = site.report(), site.other_node()
    site.nodes[(site.nodes.index(other) + 1) % 3].stop()
    after = report(other, lambda found: found["state"] == "connected" and found["node"] != before["node"], 60)
    assert after["client_id"] == before["client_id"]
    assert Api(remote).get("/api/v1/client", id=after["client_id"])["client"]


def test_sites_with_the_memory_store_have_different_ids_that_outlast_a_restart(bed):
    remote, ports = bed.broker(), free_ports(2)

    def client_id(port):
        site = SpawnedBroker(
            conf=yaml.safe_dump({"mqtt": {"bridges": [bridge(remote.bridge_port, rule("a"))]}}),
            listeners=[("tcp", listener("tcp") | {"address": f"{LOOPBACK}:{port}"})],
            arguments=["--storage-way=memory"],
        )
        bed.callback(site.kill)
        found = report(site)["client_id"]
        site.stop()
        return found

    assert client_id(ports[0]) == client_id(ports[0]) != client_id(ports[1])


@pytest.mark.parametrize("size", SIZES)
def test_both_sides_end_with_one_retained_value_after_a_partition(bed, kind, version, size):
    remote = bed.broker(kind)
    link = bed.link(remote, round_trip=0.004)
    site = BridgeSite(bed, size, bridge(link.port, rule("#", "both", local="t/", remote="r/"), version=version))
    site.report()
    node = site.other_node()
    here, there = bed.client(node), bed.client(remote)
    # this site's change, and the remote's
    changes = {
        "both": (b"site", b"hub"),
        "deleted": (b"", b"hub"),
        "kept": (b"site", b""),
        "ours": (b"site", None),
        "theirs": (None, b"hub"),
    }
    for name in changes:
        here.publish(f"t/{name}", b"old", qos=1, retain=True)
    site.report(lambda found: found["out"]["messages"] == len(changes) and found["queued"] == 0)
    link.cut(stays_down=True)
    site.await_down()
    for name, payloads in changes.items():
        for client, prefix, payload in zip((here, there), "tr", payloads, strict=True):
            if payload is not None:
                client.publish(f"{prefix}/{name}", payload, qos=1, retain=True)
    watcher = bed.client(remote)
    watcher.subscribe("r/#", qos=1, handling=2)
    link.is_up = True
    site.report(lambda found: found["in"]["messages"] >= 4)
    final = {"both": b"site", "kept": b"site", "ours": b"site", "theirs": b"hub"}
    await_fact(
        lambda: retained(bed, node, "t/#") == {f"t/{name}": value for name, value in final.items()},
        "the site has the remote's values",
    )
    assert retained(bed, remote, "r/#") == {f"r/{name}": value for name, value in final.items()}
    await_fact(lambda: not [of for of in site.session()["topic_filters"] if of.endswith("/r/both")], "the fetch has ended")
    here.publish("t/end", qos=1)
    assert [topic for topic, _ in until(watcher, "r/end")] == ["r/both", "r/deleted", "r/kept", "r/ours"]


@pytest.mark.full
@pytest.mark.parametrize("qos", [0, 1])
def test_changes_that_cross_on_a_stalled_connection_end_with_one_value(bed, kind, qos):
    remote = bed.broker(kind)
    link = bed.link(remote)
    site = bed.site(bridge(link.port, rule("t/#", "both")))
    here, there = bed.client(site), bed.client(remote)
    # no metric shows that a new connection no longer counts as the end of an outage
    time.sleep(SETTLED_SECONDS)
    link.flows.clear()
    here.publish("t/a", b"site", qos=qos, retain=True)
    there.publish("t/a", b"hub", qos=qos, retain=True)
    there.publish("fence", qos=1)
    report(site, lambda found: found["queued"] == 1)
    link.flows.set()
    report(site, lambda found: found["in"]["messages"] >= 1 and found["queued"] == 0)
    await_fact(lambda: retained(bed, site, "t/#") == {"t/a": b"site"}, "the site has the remote's value")
    assert retained(bed, remote, "t/#") == {"t/a": b"site"}


@pytest.mark.full
def test_a_kill_before_the_fetch_leaves_both_sides_with_one_value(bed, kind):
    remote = bed.broker(kind)
    link = bed.link(remote, round_trip=0.05)
    site = bed.site(bridge(link.port, rule("t/#", "both")))
    link.cut(stays_down=True)
    report(site, lambda found: found["state"] == "disconnected")
    bed.client(site).publish("t/a", b"site", qos=1, retain=True)
    bed.client(remote).publish("t/a", b"hub", qos=1, retain=True)
    link.is_up = True
    report(site, lambda found: found["in"]["messages"] >= 1 and found["queued"] == 0)
    link.cut(stays_down=True)
    # a commit, which has the bridge's acknowledgements too
    bed.client(site).publish("other", b"x", qos=1, retain=True)
    site.kill()
    site.start()
    link.is_up = True
    await_fact(lambda: retained(bed, site, "t/#") == {"t/a": b"site"}, "the site has the remote's value")
    assert retained(bed, remote, "t/#") == {"t/a": b"site"}


@pytest.mark.full
def test_changes_before_and_behind_a_long_queue_of_the_remote_end_with_one_value(bed, kind):
    remote = bed.broker(kind)
    link = bed.link(remote, round_trip=0.05)
    site = bed.site(bridge(link.port, rule("t/#", "both")), options={"capabilities": {"receive-maximum": 20}})
    here, there = bed.client(site), bed.client(remote)
    link.cut(stays_down=True)
    report(site, lambda found: found["state"] == "disconnected")
    for topic, payload in (("t/first", b"site"), ("t/last", b"site"), ("t/deleted", b"")):
        here.publish(topic, payload, qos=1, retain=True)
    for topic in ("t/first", "t/deleted", *2000 * ["t/n"], "t/first", "t/last", "t/deleted"):
        there.publish(topic, b"hub", qos=1, retain=topic != "t/n")
    link.is_up = True
    report(site, lambda found: found["in"]["messages"] >= 2005, 60)
    final = {"t/first": b"site", "t/last": b"site"}
    await_fact(lambda: retained(bed, site, "t/#") == final, "the site has the remote's values")
    assert retained(bed, remote, "t/#") == final
