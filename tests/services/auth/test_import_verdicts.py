# SPDX-License-Identifier: Apache-2.0
"""The same clients get the same verdicts from the real mosquitto, and from corqtt with the imported configuration."""

import contextlib
import re
import shutil
import socket
import ssl
import subprocess
from pathlib import Path

import pytest

from harness import DEADLINE, V5, unique
from harness.manual.checkout import NoPrivateNetworkError, private_network
from harness.ports import free_ports
from harness.transport import LOOPBACK, Endpoint
from harness.waiting import await_fact
from harness.wire import Wire, connect
from services.auth.migration import MUTUAL_TLS, TLS, Migration

DEBIAN = Path("/etc/mosquitto/mosquitto.conf")
# reaches a listener on all interfaces, but not one on 127.0.0.1
ANOTHER_ADDRESS = "127.0.0.2"
LOGINS = {
    "anonymous": {},
    "ann": {"username": "ann", "password": b"pw"},
    "wrong": {"username": "ann", "password": b"guess"},
    "unknown": {"username": "eve", "password": b"pw"},
}
TOPICS = ["public/a", "plant/a", "devices/client"]
OF_ANN, OF_CLIENT, PUBLIC = TOPICS[:2], TOPICS[2:], TOPICS[:1]


def verdicts(transport, port, certificate=None):
    """The logins that are admitted, each with the topics that it may publish to."""
    endpoint, found = Endpoint(transport, port=port), {}
    for name, login in LOGINS.items():
        opened = certificate and endpoint.context(client=certificate).wrap_socket(endpoint.connect(), server_hostname=LOOPBACK)
        with contextlib.closing(Wire(endpoint, V5, opened)) as wire, contextlib.suppress(ssl.SSLError):
            wire.send(connect(V5, unique("c"), **login))
            if (connack := wire.receive()) and connack.reason == 0:
                found[name] = [topic for topic in TOPICS if (wire.publish(topic, qos=1).reason or 0) < 0x80]
    return found


def everybody(topics):
    return dict.fromkeys(LOGINS, topics)


@contextlib.contextmanager
def client(port):
    with contextlib.closing(Wire(Endpoint("tcp", port=port), V5)) as wire:
        wire.connect(**LOGINS["ann"])
        yield wire


@pytest.fixture(scope="module")
def network():
    """A configuration without a listener cannot choose its port."""
    try:
        with private_network() as prefix:
            yield prefix
    except NoPrivateNetworkError as error:
        pytest.skip(f"no private network: {error}")


def on_port_1883(network):
    """Whether these may publish: an anonymous client, ann, a wrong password, and ann at another address."""
    ann = ["-u", "ann", "-P", "pw"]
    publish = [*network, "mosquitto_pub", "-t", "a", "-m", "x", "-q", "1"]
    flags = ([], ann, ["-u", "ann", "-P", "guess"], [*ann, "-h", ANOTHER_ADDRESS])
    return [subprocess.call([*publish, *each], timeout=DEADLINE) == 0 for each in flags]


def test_debians_default_file_keeps_out_of_mosquittos_directories(migration):
    assert "pid_file" in migration.run(DEBIAN.read_text())
    assert migration.settings["storage-path"] == "/var/lib/corqtt/corqtt-store"
    assert migration.settings["log"] == {"output": "file", "filename": "/var/log/corqtt/corqtt.log"}


@pytest.mark.parametrize(
    ("included", "expected"),
    [
        ("", [True, True, True, False]),
        ("password_file passwd", [True, True, False, False]),
        ("password_file passwd\nlistener 1883", [False, True, False, True]),
        ("password_file passwd\nbind_address localhost", [False, True, False, False]),
        ("password_file passwd\nmax_connections 9\nlistener 1884", [False, True, False, True]),
        ("password_file passwd\nmax_connections -1\nlistener 1884", [False] * 4),
    ],
)
def test_debians_default_file(migration, network, included, expected):
    (migration.directory / "conf.d/local.conf").write_text(included)
    migration.run(re.sub(r"/(run|etc|var/lib|var/log)/mosquitto/", f"{migration.directory}/", DEBIAN.read_text()))
    assert migration.agreed(lambda: on_port_1883(network), network) == expected


def test_the_usual_container_file(migration):
    tcp, ws = free_ports(2)
    for name in ("data", "log"):
        (migration.directory / name).mkdir()
    migration.run(
        "persistence true\npersistence_location data/\nlog_dest file log/mosquitto.log\nlog_dest stdout\n"
        f"listener {tcp}\nlistener {ws}\nprotocol websockets\nallow_anonymous false\npassword_file passwd\n"
    )

    def before_restart():
        socket.create_connection((ANOTHER_ADDRESS, tcp), DEADLINE).close()
        with client(tcp) as wire:
            wire.publish("state", b"kept", qos=1, retain=True)
        return verdicts("tcp", tcp), verdicts("ws", ws)

    def after_restart():
        with client(tcp) as wire:
            wire.subscribe("state")
            return wire.expect_message().payload

    assert migration.agreed(before_restart) == ({"ann": TOPICS},) * 2
    assert migration.agreed(after_restart) == b"kept"


def test_a_file_without_persistence_gets_the_default_store(migration):
    (port,) = free_ports(1)
    assert "outlast a restart" in migration.run(f"listener {port} {LOOPBACK}\npassword_file passwd\n")
    with migration.corqtt(cwd=migration.directory), client(port) as wire:
        wire.publish("state", b"kept", qos=1, retain=True)
    with migration.corqtt(cwd=migration.directory), client(port) as wire:
        wire.subscribe("state")
        assert wire.expect_message().payload == b"kept"


def test_tls_and_a_bridge(migration, tmp_path):
    tcp, tls, hub_tcp, hub_tls = free_ports(4)
    password = 'two "words" # $HOME'
    hub = Migration(tmp_path / "hub")
    hub.users.put("plant 7", password, {})
    hub.conf.write_text(f"password_file passwd\nlistener {hub_tcp} {LOOPBACK}\nlistener {hub_tls} {LOOPBACK}\n{MUTUAL_TLS}")
    printed = migration.run(
        f"password_file passwd\nacl_file acl\nlistener {tcp} {LOOPBACK}\nlistener {tls} {LOOPBACK}\n{TLS}cafile certs/ca.pem\n"
        f"connection hub\naddress {LOOPBACK}:{hub_tls}\nremote_username plant 7\nremote_password {password}\n"
        "bridge_cafile certs/ca.pem\nbridge_certfile certs/client.pem\nbridge_keyfile certs/client.key\n"
        'topic sensors/# out 1 "" plant7/\ntopic # in 1 cmd/ orders/\n'
    )
    assert "words" not in printed + (migration.out / "corqtt.yml").read_text()
    assert (migration.out / "bridge-hub.secret").stat().st_mode & 0o777 == 0o600

    for broker in (migration.mosquitto, migration.corqtt):
        with hub.mosquitto(), client(hub_tcp) as remote, client(hub_tcp) as watcher:
            remote.publish("orders/stop", b"x", qos=1, retain=True)
            remote.subscribe("plant7/#")
            watcher.subscribe(f"$SYS/broker/connection/{socket.gethostname()}.hub/state")
            with broker(), client(tcp) as local:
                assert verdicts("tls", tls) == {"ann": OF_ANN}
                await_fact(lambda: watcher.expect_message().payload == b"1", "the bridge is up")
                local.subscribe("cmd/#", amid_traffic=True)
                assert local.expect_message().topic == "cmd/stop"
                local.publish("private/a")
                local.publish("sensors/a")
                assert remote.expect_message().topic == "plant7/sensors/a"


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("", {}),
        ("acl_file acl", {}),
        ("allow_anonymous true", everybody(TOPICS)),
        ("allow_anonymous true\nacl_file acl", {"anonymous": PUBLIC, "ann": OF_ANN, "wrong": OF_ANN, "unknown": []}),
        ("allow_anonymous true\npassword_file passwd", {"anonymous": TOPICS, "ann": TOPICS}),
        ("allow_anonymous true\npassword_file passwd\nacl_file acl", {"anonymous": PUBLIC, "ann": OF_ANN}),
    ],
)
def test_logins_and_rules(migration, lines, expected):
    (port,) = free_ports(1)
    migration.run(f"port {port}\nbind_address {LOOPBACK}\n{lines}")
    assert migration.agreed(lambda: verdicts("tcp", port)) == expected


def test_a_rule_for_all_topics_does_not_grant_those_with_a_dollar(migration):
    (port,) = free_ports(1)
    migration.run(f"listener {port} {LOOPBACK}\npassword_file passwd\nacl_file acl")

    def is_refused():
        with client(port) as wire:
            return wire.publish("$private/a", qos=1).reason >= 0x80

    assert migration.agreed(is_refused)


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("", {}),
        ("allow_anonymous true", everybody(TOPICS)),
        ("password_file passwd", {"ann": TOPICS}),
        ("use_identity_as_username true", everybody(TOPICS)),
        ("use_identity_as_username true\npassword_file passwd", everybody(TOPICS)),
        ("use_identity_as_username true\npassword_file passwd\nacl_file acl", everybody(OF_CLIENT)),
        ("use_identity_as_username true\nallow_anonymous true\nacl_file acl", everybody(OF_CLIENT)),
    ],
)
def test_client_certificates_beside_a_plain_listener(migration, lines, expected):
    tcp, tls = free_ports(2)
    migration.run(f"listener {tcp} {LOOPBACK}\nlistener {tls} {LOOPBACK}\n{MUTUAL_TLS}crlfile certs/crl.pem\n{lines}")
    shown = ("client", "revoked", "stranger", None)
    _, found = migration.agreed(lambda: (verdicts("tcp", tcp), [verdicts("tls", tls, each) for each in shown]))
    assert found == [expected, {}, {}, {}]


def test_capath_trusts_only_hashed_names_and_no_key_is_copied(migration):
    (port,) = free_ports(1)
    certs, trusted = migration.directory / "certs", migration.directory / "trusted"
    trusted.mkdir()
    (trusted / "ca.pem").write_text((certs / "ca.pem").read_text())
    subprocess.run(["openssl", "rehash", trusted], check=True)
    (trusted / "ca.pem").write_text((certs / "ca.pem").read_text() + (certs / "server.key").read_text())
    shutil.copy(certs / "another-ca.pem", trusted)
    migration.run(f"listener {port} {LOOPBACK}\n{TLS}capath trusted\nrequire_certificate true\nallow_anonymous true")
    assert (migration.out / "ca-1.pem").read_text() == (certs / "ca.pem").read_text()
    assert migration.agreed(lambda: [verdicts("tls", port, each) for each in ("client", "stranger")]) == [everybody(TOPICS), {}]


def test_listeners_that_check_clients_in_different_ways_get_a_source_each(migration):
    ports, more = free_ports(3), ("", "acl_file acl", "acl_file acl\nallow_anonymous true")
    blocks = (f"listener {port} {LOOPBACK}\npassword_file passwd\n{lines}\n" for port, lines in zip(ports, more, strict=True))
    migration.run(f"per_listener_settings true\n{''.join(blocks)}")
    assert len(migration.settings["auth"]["sources"]) == 3
    assert migration.agreed(lambda: [verdicts("tcp", port) for port in ports])[:2] == [{"ann": TOPICS}, {"ann": OF_ANN}]


def test_per_listener_settings_end_with_their_file(migration):
    ports = free_ports(2)
    (migration.directory / "conf.d/stray.conf").write_text("allow_anonymous true")
    printed = migration.run(
        f"per_listener_settings true\nlistener {ports[0]} {LOOPBACK}\nallow_anonymous true\n"
        f"listener {ports[1]} {LOOPBACK}\npassword_file passwd\ninclude_dir conf.d\nacl_file acl"
    )
    assert "stray.conf:1: allow_anonymous" in printed
    assert migration.agreed(lambda: [verdicts("tcp", port) for port in ports]) == [everybody(TOPICS), {"ann": OF_ANN}]


@pytest.mark.parametrize(("earlier", "later"), [("a", "B"), ("Ab", "aa"), ("10", "9"), ("z", "_")])
def test_the_order_of_included_files(migration, earlier, later):
    (port,) = free_ports(1)
    for name, value in ((f"{earlier}.conf", "true"), (f"{later}.conf", "false"), ("~.conf.old", "true")):
        (migration.directory / "conf.d" / name).write_text(f"allow_anonymous {value}\ninclude_dir missing")
    migration.run(f"listener {port} {LOOPBACK}\npassword_file passwd\ninclude_dir conf.d")
    assert migration.agreed(lambda: verdicts("tcp", port)) == {"ann": TOPICS}


def test_paths_stay_text(tmp_path):
    (port,) = free_ports(1)
    migration = Migration(tmp_path / "$PATH: it's \\ ü")
    name = '~my "users" # ${PATH}'
    migration.users.passwords.rename(migration.directory / name)
    migration.run(f"listener {port} {LOOPBACK}\npassword_file {name}\npersistence true\npersistence_location .")
    assert migration.agreed(lambda: verdicts("tcp", port)) == {"ann": TOPICS}
    assert (migration.directory / "corqtt-store").is_dir()


@pytest.mark.parametrize(("line", "status"), [("plugin auth.so", 1), ("clientid_prefixes safe-", 1), ("allow_anonymous false", 0)])
def test_a_restriction_in_local_only_mode_admits_nobody(migration, network, line, status):
    assert f":1: {line.split()[0]}: " in migration.run(line, status)
    with migration.corqtt(network):
        assert on_port_1883(network) == [False] * 4
