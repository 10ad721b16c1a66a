# SPDX-License-Identifier: Apache-2.0
"""`corqtt ctl status` names each cause for refused, dropped or unstable clients, and says nothing of a healthy fleet."""

import contextlib
import ssl
import subprocess

import pytest
import yaml

from harness import DEADLINE, V5, V311
from harness import wire as packets
from harness.auth.plant import SECRET, Devices, publish_numbered, refused_subscription, settings
from harness.cluster import running
from harness.ctl import Ctl
from harness.login import bearer, dashboard_command
from harness.sessions import leave
from harness.transport import listener
from harness.waiting import until

CAUSES = "/api/v1/causes"
CLEAN = {"clean": True, "block": None}
TRANSPORTS = ("tcp", "tls", "mtls", "ws")


class Operator:
    """An admin at one node."""

    def __init__(self, node, token, home):
        (home / "token").write_text(token)
        self.node, self.api = node, bearer(node, token)
        self.ctl = Ctl(home, "--url=http://{}:{}".format(*node.http), "--token-file", home / "token")

    def notes(self, **query):
        return {note["cause"]: note for note in self.api.get(CAUSES, **query)["items"]}

    def await_note(self, cause, count=1):
        return until(self.notes, lambda notes: cause in notes and notes[cause]["count"] >= count, cause)[cause]

    def why(self, name):
        return " ".join(of["text"] for of in self.api.get("/api/v1/client", id=name)["findings"])

    def await_closed(self, refused, ended):
        names = ("corqtt_connections_refused_total", "corqtt_connections_closed_total")
        until(lambda: [self.node.metric(name) for name in names], [refused, ended].__eq__, "all have ended")


@pytest.fixture
def start(spawn, tmp_path):
    def started(mqtt=None):
        blocks, token = settings(tmp_path)
        listeners = [(transport, listener(transport)) for transport in TRANSPORTS]
        node = spawn(conf=yaml.safe_dump(blocks | {"mqtt": mqtt or {}}), listeners=listeners, shards=2, level="info")
        return node, Operator(node, token, tmp_path)

    return started


@pytest.fixture
def devices():
    with Devices() as made:
        yield made


def door(node, transport):
    return node.endpoints[TRANSPORTS.index(transport)]


def send_raw(endpoint, data, source="127.0.0.9"):
    with endpoint.connect((source, 0)) as opened, contextlib.suppress(ConnectionError):
        opened.sendall(data)
        while data and opened.recv(4096):
            pass


def shake_hands(endpoint, context, name="localhost"):
    opened = endpoint.connect(("127.0.0.9", 0))
    with opened, pytest.raises((ssl.SSLError, ConnectionError)), context.wrap_socket(opened, server_hostname=name) as tls:
        tls.recv(1)


def trusting(node):
    return door(node, "tls").context()


HANDSHAKES = {
    "mqtt-on-tls-port": (1, lambda node: send_raw(door(node, "tls"), packets.connect(V311, "pump"))),
    "certificate-rejected": (1, lambda node: shake_hands(door(node, "tls"), trusting(node), "mqtt.example")),
    "ca-not-trusted": (1, lambda node: shake_hands(door(node, "tls"), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))),
    "client-certificate-missing": (3, lambda node: shake_hands(door(node, "mtls"), trusting(node))),
    "tls-on-plain-port": (3, lambda node: shake_hands(door(node, "tcp"), trusting(node))),
    "http-on-mqtt-port": (3, lambda node: send_raw(door(node, "tcp"), b"GET /mqtt HTTP/1.1\r\n\r\n")),
    "websocket-failed": (3, lambda node: send_raw(door(node, "ws"), packets.connect(V311, "pump"))),
    "proxy-header-unexpected": (1, lambda node: send_raw(door(node, "tcp"), b"PROXY UNKNOWN\r\n")),
}


def test_a_failed_handshake_is_named_with_its_address(start):
    node, operator = start()
    for cause, (times, attempt) in HANDSHAKES.items():
        for _ in range(times):
            attempt(node)
        note = operator.await_note(cause, times)
        assert [(of["id"], of["address"], of["count"]) for of in note["examples"]] == [("", "127.0.0.9", times)], cause
    said = operator.ctl.run("status", status=None).stdout
    assert "ctl why" not in said
    for words in ("(mqtt-on-tls-port): the client speaks MQTT without TLS", "expects another host name", "\n  from 127.0.0.9, "):
        assert words in said
    node.await_line("BadCertificate", "another host name")


def test_mosquitto_pub_that_expects_another_host_name_is_named(spawn, tmp_path):
    blocks, token = settings(tmp_path)
    # an address that the certificate lacks
    node = spawn(conf=yaml.safe_dump(blocks), listeners=[("tls", listener("tls") | {"address": "127.0.0.77:0"})])
    operator, authority = Operator(node, token, tmp_path), listener("mtls")["tls"]["ca-cert"]
    words = ["-h", "127.0.0.77", "-p", str(node.endpoints[0].port), "--cafile", authority, "-t", "t", "-n"]
    assert subprocess.run(["mosquitto_pub", *words], capture_output=True, timeout=DEADLINE, check=False).returncode
    operator.await_note("certificate-rejected")


@pytest.mark.full
def test_one_misconfigured_device_is_named_by_status_and_by_why(start, devices):
    node, operator = start({"options": {"capabilities": {"maximum-packet-size": 4096}}})
    operator.api.post("/api/v1/bans", {"kind": "client_id", "value": "outlaw"})
    healthy = devices.connect(node, "healthy")
    for _ in range(3):
        devices.attempt(node, "forgetful", password=b"old")
        leave(devices.connect(node, "visitor", "plant/news", **CLEAN))
    devices.connect(node, "visitor", "plant/news", **CLEAN)
    for _ in range(4):
        devices.connect(node, "twin")
    for _ in range(16):
        leave(devices.connect(node, "restless", **CLEAN))
    devices.attempt(node, "outlaw")
    devices.attempt(node, "healthy", username="reader")
    devices.attempt(node, "testator", will=packets.will_of(V5, "office/gone"))
    devices.connect(node, "stray", version=V311).publish("office/door", qos=1)
    refused_subscription(devices.connect(node, "curious"), "office/#")
    devices.connect(node, "camera").send(packets.publish(V5, "plant/picture", bytes(5000)))
    devices.connect(node, "wild").send(packets.publish(V5, "plant/+/state"))
    devices.connect(node, "rude").send(packets.subscribe(V5, 1, ("plant/#/state", 0)))
    devices.connect(node, "spy", "plant/+/secret", username="reader")
    devices.connect(node, "mistyped", "plant/sensros/#")
    leave(devices.connect(node, "hopeful", "plant/news", block=None))
    devices.connect(node, "hopeful", "plant/news", block=None)
    leave(devices.connect(node, "amnesiac", "plant/sensors/1"))
    for topic in ("plant/keys/secret", "plant/sensors/1"):
        healthy.publish(topic, qos=1)
    devices.connect(node, "amnesiac", clean=True)
    planted = {
        "login-refused": "forgetful",
        "clean-start": "visitor",
        "duplicate-id": "twin",
        "reconnect-loop": "restless",
        "banned": "outlaw",
        "client-id-of-other-user": "healthy",
        "will-forbidden": "testator",
        "publish-denied": "stray",
        "subscription-denied": "curious",
        "packet-too-large": "camera",
        "topic-invalid": "wild",
        "protocol-error": "rude",
        "read-denied": "spy",
        "mistyped-filter": "mistyped",
        "session-not-kept": "hopeful",
        "session-ended": "amnesiac",
    }
    notes = until(operator.notes, lambda notes: notes.keys() >= planted.keys(), "all are named")
    assert {cause: [of["id"] for of in note["examples"]] for cause, note in notes.items()} == {
        cause: [name] for cause, name in planted.items()
    }
    said = operator.ctl.run("status", status=None).stdout
    for cause, name in planted.items():
        assert f"note: broker: {notes[cause]['text']}\n  client \"{name}\", user " in said
        # the refused client that has the id of a connected one shows only among that one's disconnects
        if name != "healthy":
            findings = operator.api.get("/api/v1/client", id=name)["findings"]
            steps = [of["text"].partition(" Next step: ")[2].removesuffix(".") for of in findings]
            assert any(step and notes[cause]["text"].endswith(step) for step in steps), (cause, findings)
    assert '"office/door", rule "no rule matches"' in notes["publish-denied"]["examples"][0]["text"]
    assert SECRET.decode() not in said


def test_a_refused_packet_is_described(start, devices):
    node, operator = start({"options": {"capabilities": {"maximum-packet-size": 4096}}})
    picture = packets.publish(V5, "plant/picture", bytes(5000))
    devices.connect(node, "camera").send(picture)
    devices.connect(node, "wild").send(packets.publish(V5, "plant/+/state"))
    devices.connect(node, "boastful", version=V311).publish("$SYS/mine", qos=1)
    for cause, name, words in [
        ("packet-too-large", "camera", f"{len(picture)} bytes; the limit is 4096"),
        ("topic-invalid", "wild", 'topic "plant/+/state"'),
        ("publish-reserved", "boastful", '"$SYS/mine"'),
    ]:
        assert words in operator.await_note(cause)["examples"][0]["text"]
        assert words in operator.why(name) and "users acl" not in operator.why(name)


def test_twins_are_shown_with_both_addresses_and_a_sleeper_with_one(start, devices):
    node, operator = start()
    for name, sources in {"twin": ["127.0.0.8", "127.0.0.9"] * 2, "sleeper": ["127.0.0.7"] * 4}.items():
        for source in sources:
            wire = devices.enter_context(contextlib.closing(packets.Wire(node, V5, source=source)))
            wire.connect(name, username="device", password=SECRET)
            wire.subscribe("plant/news", 0)
    note = operator.await_note("duplicate-id", 6)
    addresses = {of["id"]: {of["address"], of["other_address"]} for of in note["examples"]}
    assert addresses == {"twin": {"127.0.0.8", "127.0.0.9"}, "sleeper": {"127.0.0.7", ""}}
    assert "deep sleep" in note["text"] and "deep sleep" in operator.why("sleeper")
    assert "It also connects from 127.0.0.9" in operator.why("twin")


def test_a_note_hides_the_name_of_an_unknown_user_and_says_that_there_are_more_clients(start, devices):
    node, operator = start()
    for _ in range(3):
        devices.attempt(node, "swapped", username=SECRET.decode(), password=b"device")
        devices.attempt(node, "nameless", username=None, password=None)
    assert not operator.await_note("login-refused", 6)["has_more"]
    said = operator.ctl.run("status", status=None).stdout
    assert '"swapped"' in said and SECRET.decode() not in said and "it sends no user name" in said
    assert "It sent no user name" in operator.why("nameless")
    for number in range(4):
        devices.attempt(node, f"forgetful-{number}", password=b"old")
    operator.await_note("login-refused", 10)
    assert "\n  and more clients\n" in operator.ctl.run("status", status=None).stdout


def test_a_session_that_an_operator_ends_leaves_no_note(start, devices):
    node, operator = start()
    for name in ("retired", "amnesiac"):
        leave(devices.connect(node, name, "plant/news"))
    devices.connect(node, "publisher").publish("plant/news", qos=1)
    operator.api.delete("/api/v1/client/session", id="retired")
    devices.connect(node, "amnesiac", clean=True)
    assert [of["id"] for of in operator.await_note("session-ended")["examples"]] == ["amnesiac"]


def test_a_healthy_fleet_raises_nothing(start, devices):
    node, operator = start()
    for transport in TRANSPORTS:
        for _ in range(6):
            send_raw(door(node, transport), b"", source="127.0.0.2")
        send_raw(door(node, transport), b"GET / HTTP/1.0\r\n\r\n", source=f"127.0.1.{len(transport)}")
    devices.attempt(node, "colleague", password=b"mistyped")
    for number in range(10):
        name = f"cellular-{number}"
        devices.connect(node, name, f"plant/{name}/command").reset()
        # the broker has not noticed that this connection is dead
        devices.connect(node, name)
        devices.connect(node, name).publish(f"plant/{name}/state", qos=1)
    operator.await_closed(refused=7 * len(TRANSPORTS) + 1, ended=20)
    status = operator.ctl.json("status")
    assert (status["causes"], status["nodes"][0]["notes"]) == ([], [])


def test_a_burst_of_losses_is_a_problem_and_a_note_for_a_day(start, devices):
    node, operator = start({"limits": {"queue-messages": 50}})
    leave(devices.connect(node, "archive", "plant/busy"))
    publish_numbered(devices.connect(node, "publisher"), "plant/busy", 950)
    note = operator.await_note("queue-full", 900)
    assert note["text"].startswith("900 messages lost in the last day")
    assert [(of["id"], of["count"]) for of in note["examples"]] == [("archive", 900)]
    # the problem comes from the metrics, which are cached for 100 ms
    until(lambda: str(operator.api.get("/api/v1/mqtt/stat/history")["problems"]), lambda text: "900 " in text, "the problem")
    assert "900 messages dropped in the last minute" in operator.ctl.run("status", status=1).stdout


@pytest.mark.full
def test_abandoned_sessions_are_a_note_until_they_end(start, devices):
    node, operator = start()
    for boot in range(200):
        leave(devices.connect(node, f"meter-{boot}", "plant/tariff"))
    publish_numbered(devices.connect(node, "publisher"), "plant/tariff", 250)
    note = operator.await_note("offline-queues", 50_000)
    assert note["text"].startswith("50000 messages waiting in 200 sessions")
    assert "corqtt ctl sessions prune --offline-for 7d\n  client \"meter-" in operator.ctl.run("status").stdout
    for boot in range(200):
        operator.api.delete("/api/v1/client/session", id=f"meter-{boot}")
    until(operator.notes, lambda notes: "offline-queues" not in notes, "the note ends")


@pytest.mark.full
def test_clients_that_hang_are_named(start, devices):
    node, operator = start({"limits": {"publish-rate": 1000}})
    devices.connect(node, "silent", "plant/busy")
    devices.connect(node, "sluggish", "plant/busy", block=packets.properties(receive_maximum=1))
    publish_numbered(devices.connect(node, "flood"), "plant/busy", 3000)
    assert "sluggish" in str(operator.await_note("backlog"))
    for _ in range(3):
        blocked, _ = packets.opened(node, V5, "blocked", keep_alive=1, username="device", password=SECRET)
        with contextlib.closing(blocked):
            blocked.expect_refused(0x8D)
    for cause, name in [("keep-alive-timeout", "blocked"), ("no-acknowledgements", "silent"), ("publish-rate", "flood")]:
        until(operator.notes, lambda notes, cause=cause, name=name: name in str(notes.get(cause)), cause)


def test_the_role_metrics_gets_a_status_without_names(start, devices, tmp_path):
    (tmp_path / "scraper").write_text(dashboard_command("token", tmp_path / "tokens", "scraper", "--role=metrics"))
    node, _ = start()
    devices.connect(node, "stray").publish("office/door", qos=1)
    said = Ctl(tmp_path, "--url=http://{}:{}".format(*node.http), "--token-file", tmp_path / "scraper").run("status").stdout
    assert "the notes on clients are not available" in said and "stray" not in said


def test_a_tenant_is_told_of_its_own_clients_only(spawn, tmp_path, devices):
    users = {name: {"password": SECRET.decode(), "tenant": name} for name in ("acme", "bolt")}
    blocks, token = settings(tmp_path)
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users, "acl": {"plant/#": 3}}))
    operator = Operator(spawn(conf=yaml.safe_dump(blocks)), token, tmp_path)
    for name in users:
        operator.api.put(f"/api/v1/tenants/{name}", {})
        devices.connect(operator.node, f"{name}-pump", username=name).publish(f"office/{name}", qos=1)
        for _ in range(3):
            devices.attempt(operator.node, f"{name}-valve", username=name, password=b"old")
    operator.await_note("login-refused", 6)
    assert {of["tenant"] for of in operator.notes()["publish-denied"]["examples"]} == set(users)
    counts = {cause: note["count"] for cause, note in operator.notes(tenant="acme").items()}
    assert counts == {"login-refused": 3, "publish-denied": 1}
    said = operator.ctl.run("status", "--tenant=acme", status=None).stdout
    assert '"acme-valve"' in said and 'at "office/acme"' in said and "bolt" not in said
    operator.api.put("/api/v1/tenants/bolt", {"quotas": {"connections": 1}})
    devices.attempt(operator.node, "bolt-second", username="bolt")
    quota = "the tenant bolt has reached its quota"
    until(lambda: operator.ctl.run("status", "--tenant=bolt", status=None).stdout, lambda said: quota in said, quota)
    assert quota not in operator.ctl.run("status", "--tenant=acme", status=None).stdout
    assert "there is no tenant acm;" in operator.ctl.run("status", "--tenant=acm", status=5).stderr


@pytest.mark.full
def test_the_counts_of_three_nodes_are_added_up_and_a_flood_of_ids_hides_nobody(tmp_path, devices):
    blocks, token = settings(tmp_path)
    with running(tmp_path, more=blocks) as cluster:
        cluster.await_ready()
        nodes, operator = cluster.nodes, Operator(cluster.nodes[0], token, tmp_path)
        for node in nodes:
            devices.attempt(node, "forgetful", password=b"old")
        note = operator.await_note("login-refused", 3)
        assert (note["nodes"], [of["count"] for of in note["examples"]]) == (["node1", "node2", "node3"], [3])
        assert "note: node1, node2, node3: 3 connections refused" in operator.ctl.run("status").stdout
        for number in range(600):
            name = f"guess-{number}" if number % 20 else "forgetful"
            devices.attempt(nodes[number % 3], name, password=b"old")[0].close()
        note = operator.await_note("login-refused", 603)
        assert (len(note["examples"]), note["examples"][0]["id"], note["examples"][0]["count"]) == (5, "forgetful", 33)
        nodes[2].kill()
        assert operator.api.get(CAUSES)["missing_nodes"] == ["node3"]


@pytest.mark.full
def test_a_rolling_restart_leaves_no_note_on_clients(tmp_path, devices):
    blocks, token = settings(tmp_path)
    names = [f"pump-{number}" for number in range(10)]
    with running(tmp_path, store="redb", more=blocks) as cluster:
        cluster.await_ready()
        for name in names:
            devices.connect(cluster.nodes[0], name, f"plant/{name}/command")
        for place in cluster.places:
            cluster.await_copies()
            cluster.nodes[place].stop()
            other = cluster.nodes[(place + 1) % 3]
            for name in names:
                devices.connect(other, name).publish(f"plant/{name}/state", qos=1)
            assert Operator(other, token, tmp_path).notes() == {}
            cluster.bring_back(place)
            cluster.await_ready()
