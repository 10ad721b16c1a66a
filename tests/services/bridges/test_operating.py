# SPDX-License-Identifier: Apache-2.0
"""Settings, SIGHUP, state topics, and what the log and the API say."""

import json
import subprocess

import pytest
import yaml

from harness import V5, Deadline, certificates, wire
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.testbed import until
from harness.broker import binary
from harness.http import Api
from harness.ports import free_ports
from harness.problems import await_problem
from harness.transport import LOOPBACK
from harness.wire import CONNACK, Wire

SECRET = "open-sesame"
STATE = "$SYS/broker/connection/+/state"


def with_login(directory):
    """The flags of a broker whose only user is `site`."""
    users = directory / "users.yml"
    subprocess.run([binary(), "passwd", users, "site", "--acl=#=3"], input=SECRET, text=True, check=True, capture_output=True)
    return ["--auth-way=1", "--auth-ds=file", f"--auth-path={users}"]


def filters_at(remote):
    client = Api(remote).get("/api/v1/client", id="plant-7")["client"]
    return sorted(client["topic_filters"]) if client else []


def test_bridges_are_added_changed_and_removed(bed, version):
    remote, site = bed.broker(), bed.broker()

    def both(*filters):
        return bridge(remote.bridge_port, *(rule(each, "both") for each in filters), version=version, client_id="plant-7")

    site.set_bridges(both("a", "b", "c"))
    report(site)
    site.set_bridges(both("a", "b", "c"))
    site.set_bridges(both("b", "c", "d"))
    assert (report(site)["connects"], filters_at(remote)) == (2, ["b", "c", "d"])
    assert [each["filter"] for each in Api(site).get("/api/v1/mqtt/config")["mqtt"]["bridges"][0]["topics"]] == ["b", "c", "d"]
    assert not [line for line in site.lines if "restart the broker" in line]
    site.stop()
    site.mqtt["bridges"] = [both("d")]
    site.start()
    report(site)
    assert filters_at(remote) == ["d"]
    here, there = bed.client(site), bed.client(remote, "#")
    for topic in "abcd":
        here.publish(topic, qos=1)
    assert until(there, "d") == []
    site.set_bridges()
    assert Api(site).get("/api/v1/bridges") == filters_at(remote) == []
    assert Api(site).get("/api/v1/client", id="$bridge:hub")["client"] is None


def test_the_session_of_a_forgotten_bridge_is_named_and_closed_to_clients(bed):
    site = bed.broker(bridges=[bridge(free_ports(1)[0], rule("#"))])
    bed.client(site).publish("t", qos=1)
    site.stop()
    site.mqtt["bridges"] = []
    site.start()
    site.spawned.await_line("not in the settings", "$bridge:hub")
    stranger = Wire(site, V5)
    stranger.send(wire.connect(V5, "$bridge:hub"))
    assert stranger.expect(CONNACK).reason == 0x85
    stranger.close()
    await_problem(site, "the output bridge/hub is no longer in the settings", "waiting messages: 1")


def test_both_brokers_have_the_state(bed, kind, version):
    remote = bed.broker(kind)
    link = bed.link(remote)
    site = bed.broker()
    here, there = bed.client(site, STATE), bed.client(remote, STATE)
    site.set_bridges(bridge(link.port, rule("#"), version=version))
    topic = STATE.replace("+", report(site)["client_id"])
    assert [(message.topic, message.payload) for message in here.receive(2)] == [(topic, b"0"), (topic, b"1")]
    link.cut()
    assert [message.payload for message in here.receive(2)] == [b"0", b"1"]
    site.stop()
    assert [message.payload for message in there.receive(4)] == [b"1", b"0", b"1", b"0"]
    assert bed.client(remote, STATE).receive().payload == b"0"


@pytest.mark.parametrize("protocol", ["mqttv311", "mqttv50"])
def test_a_mosquitto_that_bridges_in_has_its_state_here(bed, protocol):
    hub = bed.broker()
    watcher = bed.client(hub, "$SYS/broker/connection/#", client_id="watcher")
    lines = [
        "connection up",
        f"address {LOOPBACK}:{hub.bridge_port}",
        "remote_clientid plant",
        f"bridge_protocol_version {protocol}",
        "topic # out 1",
    ]
    plant = bed.broker("mosquitto", lines=lines)
    topic = "$SYS/broker/connection/plant/state"
    message = watcher.receive()
    assert (message.topic, message.payload) == (topic, b"1")
    for forbidden, payload in (
        (topic, b"1"),
        ("$SYS/broker/connection/watcher/state", b"text"),
        ("$SYS/broker/connection/watcher", b"1"),
    ):
        assert watcher.publish(forbidden, payload, qos=1) == 0x87
    plant.process.kill()
    assert watcher.receive().payload == b"0"
    hub.stop()
    hub.start()
    assert bed.client(hub, topic).receive().payload == b"0"


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        ("port", "check address"),
        ("scheme", "scheme and port"),
        ("ca", "tls.ca-cert"),
        ("identity", "tls.client-cert"),
        ("password", "the password"),
        ("file", "password-file"),
    ],
)
def test_a_mistake_is_logged_once_and_messages_wait(bed, mistake, words):
    login, file = with_login(bed.directory), certificates.authority().file
    remote = bed.broker("corqtt", "mtls", arguments=login)
    secret = bed.directory / "secret"
    secret.write_text(f"\ufeff{SECRET}\r\n")
    good = bridge(remote.bridge_port, rule("#"), transport="mtls", username="site", password_file=str(secret))
    wrong = {
        "port": {"address": f"wss://{LOOPBACK}:{free_ports(1)[0]}/mqtt?token={SECRET}"},
        "scheme": {"address": f"mqtt://{LOOPBACK}:{remote.bridge_port}", "tls": None},
        "ca": {"tls": good["tls"] | {"ca-cert": str(file("stranger.pem"))}},
        "identity": {"tls": {"ca-cert": str(file("ca.pem"))}},
        "password": {"password-file": None, "password": f"{SECRET}?"},
        "file": {"password-file": str(bed.directory / "missing")},
    }
    site = bed.broker(bridges=[good | wrong[mistake]], arguments=login)
    here, there = (wire.opened(broker, username="site", password=SECRET.encode())[0] for broker in (site, remote))
    there.subscribe("a", 1)
    here.publish("a", b"waits", qos=1)
    site.spawned.await_line("bridge disconnected", words)
    deadline = Deadline("a second attempt")
    while site.metric("corqtt_mqtt_bridge_failures_total") < 2:
        deadline.pause()
    assert sum("bridge disconnected" in line for line in site.lines) == site.metric("corqtt_mqtt_bridge_queued_messages") == 1
    assert SECRET not in site.log_tail(1000) + json.dumps(Api(site).get("/api/v1/mqtt/config"))
    site.set_bridges(good)
    assert there.expect_message().payload == b"waits"
    here.close()
    there.close()


@pytest.mark.parametrize(
    ("bridges", "code", "words"),
    [
        ([bridge(1, rule("#", "both"))], 0, "hub to mqtt://127.0.0.1:1"),
        ([bridge(1883, rule("a/#", remote="copy/"))], 0, "1 out, 0 in"),
        ([bridge(1, {"filter": "a"})], 0, "1 out, 0 in"),
        ([bridge(1883, rule("#", remote="copy/"))], 1, "would loop"),
        ([bridge(1, rule("a/#")), bridge(1, rule("+/b", "in"), name="back")], 1, "would loop"),
        ([bridge(1, rule("a/#/b"))], 1, "is no topic filter"),
        ([bridge(1, rule("#", remote="plant"))], 1, '"plant#" is no topic filter'),
        ([bridge(1, rule("a", local="+/"))], 1, "has a wildcard"),
        ([bridge(1, rule(""))], 1, "needs a filter"),
        ([bridge(1, rule("$SYS/#", "in"))], 1, "add a local-prefix"),
        ([bridge(1)], 1, "topics needs"),
        (2 * [bridge(1, rule("a"))], 1, "has this name"),
        ([bridge(1, rule("a"), address=f"mqtt://site:{SECRET}@localhost")], 1, "takes no credentials"),
        ([bridge(1, rule("a"), address="localhost:1")], 1, "expected a URL"),
        ([bridge(1, rule("a"), tls={"ca-cert": "ca.pem"})], 1, "would not be encrypted"),
        ([bridge(1, rule("a"), password_file="missing")], 1, "missing cannot be read"),
        ([bridge(1, rule("a") | {"qso": 1})], 1, "unknown key mqtt.bridges.topics.qso"),
    ],
)
def test_check(tmp_path, bridges, code, words):
    (tmp_path / "c.yml").write_text(yaml.safe_dump({"mqtt": {"bridges": bridges}}))
    done = subprocess.run([binary(), "--check", "--conf=c.yml"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, words in done.stdout, SECRET in done.stdout) == (code, True, False), done.stdout
