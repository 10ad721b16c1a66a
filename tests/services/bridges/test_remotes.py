# SPDX-License-Identifier: Apache-2.0
"""Remotes that people have: they ignore, refuse, close, forget, and have certificates of their own making."""

import collections
import contextlib
import time

import pytest
import yaml

from harness import V5, V311, wire
from harness.backup import Operator, url
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.testbed import three_nodes, until
from harness.bridges.unruly import CLOSE, IGNORE, REFUSE, Remote
from harness.broker import SpawnedBroker
from harness.ctl import Ctl
from harness.http import Api
from harness.login import first_login, log_in
from harness.outputs.kafka_bridge import publish_numbered
from harness.problems import LETTERS, await_green, await_problem, findings, letters
from harness.servers.proxy import Proxy
from harness.waiting import await_fact
from harness.wire import CONNECT, PUBLISH, SUBSCRIBE

HUB = "bridge/hub"


def unruly(bed, version=V5, judge=lambda _packet: None, **more):
    return bed.enter_context(contextlib.closing(Remote(version, judge, **more)))


def at_topic(prefix, action, kind=PUBLISH):
    return lambda packet: action if packet.kind == kind and packet.topic.startswith(prefix) else None


def count_refusals(remote):
    """By payload, from now on."""
    counts, judge = collections.Counter(), remote.judge

    def counting(packet):
        if action := judge(packet):
            counts[packet.payload] += 1
        return action

    remote.judge = counting
    return counts


def numbers(remote, topic):
    return [int(payload.split()[0]) for payload in remote.payloads(topic)]


def publisher(bed, site):
    return bed.enter_context(contextlib.closing(wire.opened(site)[0]))


def retained(bed, broker, topic_filter):
    client = bed.client(broker, topic_filter, "fence")
    client.publish("fence", qos=1)
    return dict(until(client, "fence"))


def test_one_unanswered_publish_costs_a_reconnect_and_no_message(bed, version):
    seen = []

    def judge(packet):
        if packet.kind == PUBLISH and packet.topic == "a" and packet.payload.split()[0] == b"7":
            seen.append(len(remote.connects))
            return IGNORE if len(seen) == 1 else None
        return None

    remote = unruly(bed, version, judge)
    site = bed.site(bridge(remote.bridge_port, rule("a"), version=version, ack_timeout="1s"))
    publish_numbered(publisher(bed, site), "a", range(6000))
    await_fact(lambda: len(set(numbers(remote, "a"))) == 6000, "all have arrived")
    assert seen == [1, 2]
    site.spawned.await_line("does not acknowledge a message", "set rate")


@pytest.mark.parametrize("action", [REFUSE, CLOSE])
def test_a_remote_that_takes_no_user_property_in_connect_is_connected(bed, action):
    remote = unruly(bed, judge=lambda packet: action if packet.kind == CONNECT and "user_property" in packet.properties else None)
    assert report(bed.site(bridge(remote.bridge_port, rule("a"))))["failures"] == 0


def test_a_corqtt_that_closes_without_connack_is_still_told_the_broker_id(bed):
    actions = iter([None, CLOSE])
    remote = unruly(bed, user_property=("corqtt-via", "remote"))
    remote.judge = lambda packet: next(actions, None) if packet.kind == CONNECT else None
    site = bed.site(bridge(remote.bridge_port, rule("a")))
    remote.disconnect()
    await_fact(lambda: len(remote.connects) == 2, "the bridge is back")
    assert all("user_property" in packet.properties for packet in remote.connects)
    site.spawned.await_line("closed without CONNACK", "the remote's log")


def test_via_can_be_turned_off(bed):
    remote = unruly(bed)
    bed.client(bed.site(bridge(remote.bridge_port, rule("a"), via=False))).publish("a", qos=1)
    await_fact(lambda: remote.payloads("a"), "the message has arrived")
    assert not [packet for packet in remote.connects + remote.messages if "user_property" in packet.properties]


def test_a_shorter_session_and_another_server_are_shown(bed):
    remote = unruly(bed, session_expiry=3600, server_reference="elsewhere.example:8883")
    site = bed.site(bridge(remote.bridge_port, rule("a")))
    for words in (("expiry to 1h", "session-expiry: 3600s"), ("another server", "elsewhere.example:8883")):
        await_problem(site, *words)
        site.spawned.await_line("WARN", *words)
    del remote.terms["server_reference"]
    site.set_bridges(bridge(remote.bridge_port, rule("a"), session_expiry="3600s"))
    await_green(site)


def test_a_hub_that_forgets_gets_the_retained_messages_again(bed, version):
    remote = bed.broker("mosquitto", lines=["persistence false"])
    site = bed.site(bridge(remote.bridge_port, rule("up/#"), version=version))
    bed.client(site).publish("up/a", b"kept", qos=1, retain=True)
    report(site, lambda found: found["out"]["messages"] == 1)
    remote.stop()
    remote.start()
    assert bed.client(remote, "up/#").receive().payload == b"kept"


def test_a_site_with_a_clean_session_keeps_its_changes_and_gets_those_of_the_hub(bed, kind, version):
    remote = bed.broker(kind)
    link = bed.link(remote)
    site = bed.site(bridge(link.port, rule("t/#", "both"), version=version, clean_session=True))
    here, there = bed.client(site), bed.client(remote)
    for topic in ("t/changed", "t/deleted", "t/theirs"):
        here.publish(topic, b"old", qos=1, retain=True)
    report(site, lambda found: found["out"]["messages"] == 3)
    link.cut(stays_down=True)
    report(site, lambda found: found["state"] == "disconnected")
    here.publish("t/changed", b"new", qos=1, retain=True)
    here.publish("t/deleted", b"", qos=1, retain=True)
    there.publish("t/theirs", b"new", qos=1, retain=True)
    link.is_up = True
    # the two changes, and then the retained messages again, except those that a property marks as the hub's
    report(site, lambda found: found["out"]["messages"] == (6 if (kind, version) == ("corqtt", V5) else 7))
    assert retained(bed, site, "t/#") == retained(bed, remote, "t/#") == {"t/changed": b"new", "t/theirs": b"new"}


def test_a_late_suback_leaves_the_hub_time_to_send_its_retained_messages(bed):
    times = {}

    def judge(packet):
        if packet.kind == SUBSCRIBE and len(remote.connects) == 2:
            # longer than the silence of 0.5 s that ends the hub's retained messages
            time.sleep(0.7)
        if packet.kind == SUBSCRIBE or (packet.kind == PUBLISH and packet.topic == "t/a"):
            times[packet.kind] = time.monotonic()

    remote = unruly(bed, judge=judge)
    site = bed.site(bridge(remote.bridge_port, rule("t/#", "both"), clean_session=True))
    bed.client(site).publish("t/a", b"old", qos=1, retain=True)
    report(site, lambda found: found["out"]["messages"] >= 1 and found["queued"] == 0)
    before = len(remote.payloads("t/a"))
    remote.disconnect()
    await_fact(lambda: len(remote.payloads("t/a")) > before, "the site has sent its retained message again")
    assert times[PUBLISH] - times[SUBSCRIBE] > 0.45


@pytest.mark.parametrize("direction", ["out", *(pytest.param(each, marks=pytest.mark.full) for each in ("in", "both"))])
def test_a_loop_of_two_brokers_is_named_and_damped(bed, direction):
    brokers = [bed.broker(), bed.broker()]
    for at, broker in enumerate(brokers):
        broker.set_bridges(bridge(brokers[at - 1].bridge_port, rule("t/#", direction), version=V311))
        report(broker)
    client = bed.client(brokers[0], "t/#", "fence")
    client.publish("t/once", b"x", qos=1)

    def dropped():
        return sum(report(broker)[way]["skipped"]["loop"] for broker in brokers for way in ("out", "in"))

    await_fact(lambda: dropped() >= (2 if direction == "both" else 1), "the copies are dropped")
    client.publish("fence", qos=1)
    assert len(until(client, "fence")) < 200
    await_fact(lambda: "a loop: a message to" in str([findings(broker) for broker in brokers]), "the loop is named")


@pytest.mark.parametrize("version", [pytest.param(V311, marks=pytest.mark.full), V5])
def test_a_forbidden_topic_holds_up_no_other_and_its_messages_can_be_sent_again(bed, version):
    remote = unruly(bed, version, at_topic("no", REFUSE))
    site = bed.site(bridge(remote.bridge_port, rule("#"), version=version))
    refusals = count_refusals(remote)
    admin, here = first_login(site.spawned), bed.client(site)
    for number in range(10):
        here.publish("no", b"%d" % number, qos=1)
        here.publish("yes", b"%d" % number, qos=1)
        await_fact(lambda number=number: number in numbers(remote, "yes"), "the other topic keeps up")
    await_fact(lambda: refusals[b"9"] >= (2 if version == V5 else 6), "all have been sent once more")
    assert version == V311 or len(remote.connects) == 1
    assert await_problem(site, "the bridge hub has dead letters")["page"] == "dead-letters"
    Api(site).request("GET", LETTERS).expect(401)

    site.stop()
    site.start()
    report(site)
    admin = log_in(site)
    found = letters(admin, HUB)
    assert [(of["topic"], of["direction"], of["payload"]) for of in found] == [("no", "out", str(number)) for number in range(10)]
    assert found[0]["reason"] == ("refused: 0x87 not authorized" if version == V5 else "undeliverable")
    refused = admin.post(f"{LETTERS}/resend", source=HUB)
    assert (refused["sent"], refused["failed"], refused["complete"]) == (0, 1, True)
    remote.judge = lambda _packet: None
    report(site)
    assert admin.delete(f"{LETTERS}/messages", source=HUB, id=found[3]["id"]) == {"deleted": 1}
    assert admin.post(f"{LETTERS}/resend", source=HUB) == {"sent": 9, "failed": 0, "error": None, "complete": True}
    assert (numbers(remote, "no"), admin.get(LETTERS)) == ([0, 1, 2, *range(4, 10)], [])


@pytest.mark.parametrize(
    ("judge", "words"),
    [
        (at_topic("no", REFUSE, SUBSCRIBE), 'refuses the filter "no"'),
        (at_topic("no", CLOSE, SUBSCRIBE), 'closes at the filter "no"'),
        pytest.param(at_topic("no", IGNORE, SUBSCRIBE), 'closes at the filter "no", or ignores it', marks=pytest.mark.full),
        (at_topic("$SYS", CLOSE), "closes at the state topic"),
    ],
    ids=["refused", "closed", "ignored", "state"],
)
def test_a_request_that_the_remote_does_not_take_holds_up_nothing(bed, judge, words):
    remote = unruly(bed, V311, judge)
    site = bed.site(bridge(remote.bridge_port, rule("no", "in"), rule("yes", "both"), version=V311, ack_timeout="1s"))
    bed.client(site).publish("yes", b"1", qos=1)
    await_fact(lambda: remote.payloads("yes") and "yes" in remote.filters, "the other rule works")
    await_problem(site, words)
    remote.judge = lambda _packet: None
    site.set_bridges(*site.mqtt["bridges"])
    await_fact(lambda: "no" in remote.filters and not any(words in of["text"] for of in findings(site)), "it is repeated")


@pytest.mark.parametrize("is_local", [False, True])
def test_the_state_has_a_topic_of_choice(bed, is_local):
    topic, remote, site = "te/device/main/service/bridge/status/health", unruly(bed), bed.broker()
    here = bed.client(site, topic)
    site.set_bridges(bridge(remote.bridge_port, rule("a"), notification_topic=topic, notifications_local_only=is_local))
    assert [message.payload for message in here.receive(2)] == [b"0", b"1"]
    assert (remote.payloads(topic), remote.connects[0].has_will) == ([b"1"] * (not is_local), not is_local)


def test_each_message_of_a_run_to_a_state_topic_is_checked(bed):
    site, topic = bed.broker(), "$SYS/broker/connection/plant/state"
    watcher = bed.client(site, topic)
    plant = bed.enter_context(contextlib.closing(wire.opened(site, client_id="plant")[0]))
    plant.send(*(wire.publish(V5, topic, payload) for payload in (b"1", b"text", b"more text", b"0")))
    assert [message.payload for message in watcher.receive(2)] == [b"1", b"0"]


def test_a_refused_login_is_a_problem_that_names_the_bridge(bed):
    remote = bed.broker("mosquitto", lines=["allow_anonymous false"])
    site = bed.broker(bridges=[bridge(remote.bridge_port, rule("a"), username="site", password="secret ")])
    found = await_problem(site, "the bridge hub", "refused with 0x87", "ends with a space")
    assert (found["severity"], found["page"]) == ("error", "bridges")
    Api(site).get("/readyz")
    Api(site).post("/api/v1/mqtt/message", {"topic_name": "a", "qos": 1})
    for name in ("$bridge:hub", "hub"):
        first, *others = Api(site).get("/api/v1/client", id=name)["findings"]
        assert first["cause"] == "bridge" and "refused with 0x87" in first["text"]
        assert "backlog" not in [each["cause"] for each in others]


@pytest.mark.parametrize("login", ["", "ann:s%2Dfe@"])
def test_a_proxy_carries_the_connection(bed, login):
    remote = bed.broker("mosquitto", "mtls")
    proxy = bed.enter_context(contextlib.closing(Proxy(bed.directory, remote.bridge_port, "ann:s-fe")))
    site = bed.broker(bridges=[bridge(remote.bridge_port, rule("a"), transport="mtls", proxy=f"http://{login}{proxy.address}")])
    if login:
        report(site)
    else:
        await_problem(site, "the proxy answers 407")
    assert "s%2Dfe" not in site.log_tail() + str(Api(site).get("/api/v1/mqtt/config"))


def test_ctl_asks_before_it_sends_a_retained_letter_again(bed, tmp_path):
    remote, operator = unruly(bed, judge=at_topic("no", REFUSE)), Operator(tmp_path)
    conf = yaml.safe_dump({"mqtt": {"bridges": [bridge(remote.bridge_port, rule("#"))]}, **operator.settings})
    site = SpawnedBroker(conf=conf, arguments=[f"--storage-path={tmp_path}/data"])
    bed.callback(site.kill)
    report(site)
    ctl, here = Ctl(tmp_path, url(site), "--token-file", operator.token_file), wire.opened(site)[0]
    bed.callback(here.close)
    refusals = count_refusals(remote)
    for topic in ("no", "yes"):
        here.publish(topic, b"old", qos=1, retain=True)
    await_fact(lambda: refusals[b"old"] == 2, "the letter has been sent once more")
    remote.judge = lambda _packet: None
    assert "replace any newer value" in ctl.run("dead-letters", HUB, "--resend", status=6).stderr
    assert (remote.payloads("no"), ctl.json("dead-letters", HUB, "--resend", "--yes")["sent"]) == ([], 1)


def test_rate_bytes_spaces_large_messages(bed):
    remote = unruly(bed)
    here, began = bed.client(bed.site(bridge(remote.bridge_port, rule("a"), rate_bytes=100_000))), time.monotonic()
    for _ in range(6):
        here.publish("a", bytes(10_000), qos=1)
    await_fact(lambda: len(remote.payloads("a")) == 6, "all have arrived")
    assert time.monotonic() - began > 0.45


@pytest.mark.full
def test_a_dead_letter_is_sent_by_the_node_that_runs_the_bridge_now(bed):
    remote = unruly(bed, judge=at_topic("no", REFUSE))
    name, running, others = three_nodes(bed, bridge(remote.bridge_port, rule("#")))
    leader = await_fact(lambda: [of for of in (running, *others) if "created the dashboard user" in of.log_tail(500)], "an admin")
    admin, here = first_login(leader[0]), bed.client(others[0])
    refusals = count_refusals(remote)
    for topic in ("no", "yes"):
        here.publish(topic, bytes(200_000), qos=1)
    await_fact(lambda: refusals.total() == 2, "the letter has been sent once more")
    assert await_fact(lambda: admin.get(LETTERS), "a letter is listed")[0]["node"] == name
    admin.post(f"/api/v1/node/{name}/drain")
    report(others[0], lambda found: found["state"] == "connected" and found["node"] != name, 60)
    remote.judge = lambda _packet: None
    assert admin.post(f"{LETTERS}/resend", source=HUB, node=name)["sent"] == 1
    assert remote.payloads("no") == [bytes(200_000)]


@pytest.mark.full
def test_a_change_behind_a_slow_queue_is_kept(bed, version):
    remote = bed.broker("mosquitto")
    link = bed.link(remote)
    block = bridge(link.port, rule("t/#", "both"), version=version, clean_session=True, rate=10)
    site = bed.site(block)
    here = bed.client(site)
    bed.client(remote).publish("t/x", b"old", qos=1, retain=True)
    report(site, lambda found: found["in"]["messages"] == 1)
    link.cut(stays_down=True)
    report(site, lambda found: found["state"] == "disconnected")
    publish_numbered(publisher(bed, site), "t/n", range(30))
    link.is_up = True
    report(site)
    publish_numbered(publisher(bed, site), "t/n", range(30))
    here.publish("t/x", b"new", qos=1, retain=True)
    report(site, lambda found: found["out"]["messages"] >= 61 and "$SYS/bridge/retained" not in filters_of(site))
    assert retained(bed, site, "t/#") == retained(bed, remote, "t/#") == {"t/x": b"new"}


def filters_of(site):
    return Api(site).get("/api/v1/client", id="$bridge:hub")["client"]["topic_filters"]


@pytest.mark.full
def test_the_retained_messages_that_are_owed_outlive_a_restart(bed):
    remote = bed.broker("mosquitto", lines=["persistence false"])
    site = bed.site(bridge(remote.bridge_port, rule("t/#"), rate=10))
    bed.client(site).publish("t/a", b"kept", qos=1, retain=True)
    report(site, lambda found: found["out"]["messages"] == 1)
    remote.stop()
    publish_numbered(publisher(bed, site), "t/n", range(30))
    remote.start()
    await_fact(lambda: "$SYS/bridge/retained" in filters_of(site), "the loss is noticed")
    site.stop()
    site.start()
    assert bed.client(remote, "t/a").receive().payload == b"kept"


def test_a_letter_that_goes_at_qos_0_stays_if_the_remote_closes_at_it(bed):
    remote = unruly(bed, V311, at_topic("no", CLOSE))
    site = bed.site(bridge(remote.bridge_port, rule("#"), version=V311, max_qos=0, max_packet_size=100))
    bed.client(site).publish("no", bytes(200), qos=1)
    await_problem(site, "has dead letters")
    site.set_bridges(bridge(remote.bridge_port, rule("#"), version=V311, max_qos=0))
    admin = first_login(site.spawned)
    for sent in (0, 1):
        report(site)
        assert admin.post(f"{LETTERS}/resend", source=HUB)["sent"] == sent
        remote.judge = lambda _packet: None
        # the start, the reload, and one after each of the three closes
        report(site, lambda found: found["connects"] == 5)


@pytest.mark.full
def test_a_letter_at_which_the_remote_closes_holds_up_no_other(bed):
    remote = unruly(bed, V311, at_topic("no", CLOSE))
    site = bed.site(bridge(remote.bridge_port, rule("#"), version=V311, max_packet_size=100))
    admin, here = first_login(site.spawned), bed.client(site)
    for topic in ("no", "yes"):
        here.publish(topic, bytes(200), qos=1)
    await_fact(lambda: len(letters(admin, HUB)) == 2, "both are set aside")
    site.set_bridges(bridge(remote.bridge_port, rule("#"), version=V311))
    report(site, lambda found: found["connects"] == 2)
    answer = admin.post(f"{LETTERS}/resend", source=HUB)
    if "resume" in answer:
        admin.post(f"{LETTERS}/resend", source=HUB, resume=answer["resume"])
    assert ([letter["topic"] for letter in letters(admin, HUB)], remote.payloads("yes")) == (["no"], [bytes(200)])
