# SPDX-License-Identifier: Apache-2.0
"""For each listener, the clients that can connect to mosquitto can connect after the import, and no others."""

import contextlib
import socket
import ssl

import pytest

from harness import DEADLINE, V5, V311, unique
from harness.certificates import Authority
from harness.ports import free_ports
from harness.transport import LOOPBACK
from harness.websocket import WebSocket
from harness.wire import Wire, connect

ADDRESSES = [LOOPBACK, "127.0.0.2", "::1"]


def connects(port, host=LOOPBACK, *, tls=None, is_websocket=False, version=V5, **login):
    try:
        with contextlib.ExitStack() as stack:
            opened = stack.enter_context(socket.create_connection((host, port), DEADLINE))
            if tls:
                opened = stack.enter_context(tls.wrap_socket(opened, server_hostname="localhost"))
            wire = Wire(None, version, WebSocket(opened, f"localhost:{port}") if is_websocket else opened)
            wire.send(connect(version, unique("c"), **login))
            return (connack := wire.receive()) is not None and connack.reason == 0
    except (ConnectionError, ssl.SSLError):
        return False


LOGINS = {
    "nameless": {},
    "nameless-3": {"version": V311},
    "only-password": {"password": b"pw"},
    "empty": {"username": ""},
    "empty-3": {"username": "", "password": b"", "version": V311},
    "empty-with-password": {"username": "", "password": b"pw"},
    "ann": {"username": "ann", "password": b"pw"},
    "ann-without-password": {"username": "ann"},
    "ann-with-empty-password": {"username": "ann", "password": b""},
    "eve": {"username": "eve"},
}
ANONYMOUS = set(list(LOGINS)[:6])


@pytest.mark.parametrize(
    ("lines", "admitted"),
    [
        ("allow_anonymous true\npassword_file passwd", ANONYMOUS | {"ann"}),
        ("allow_anonymous true\npassword_file passwd\nacl_file acl", ANONYMOUS | {"ann"}),
        ("password_file passwd", {"ann"}),
        ("allow_anonymous true\nacl_file acl", set(LOGINS)),
        ("allow_anonymous false", set()),
    ],
)
def test_anonymous_users(migration, lines, admitted):
    (port,) = free_ports(1)
    migration.run(f"listener {port} {LOOPBACK}\n{lines}")
    assert migration.agreed(lambda: {name for name, login in LOGINS.items() if connects(port, **login)}) == admitted


def test_an_empty_user_name_has_the_rules_of_anonymous_clients(migration):
    (port,) = free_ports(1)
    migration.run(f"listener {port} {LOOPBACK}\nallow_anonymous true\npassword_file passwd\nacl_file acl")

    def allowed():
        with contextlib.closing(Wire(None, V5, socket.create_connection((LOOPBACK, port), DEADLINE))) as wire:
            wire.connect(username="")
            return [topic for topic in ("public/a", "plant/a", "devices/") if (wire.publish(topic, qos=1).reason or 0) < 0x80]

    assert migration.agreed(allowed) == ["public/a"]


@pytest.fixture
def pki(migration):
    """A root, and an intermediate CA that has issued `cert.pem` and `device`. `direct` is the root's, `stranger` nobody's."""
    folder = migration.directory
    root = Authority(folder, "root", "root")
    issuing = Authority(folder, "issuing", "chain", issuer=root)
    issuing.issue_server("cert")
    issuing.issue_client("device")
    root.issue_client("direct")
    Authority(folder, "other", "other").issue_client("stranger")
    Authority(folder, "old", "old", days=-1).issue_client("of-old")
    issuing.revoke(file="expired-crl.pem", age_days=40)
    joined = {
        "fullchain": ["cert", "chain"],
        "both": ["chain", "root"],
        "with-old": ["root", "old"],
        "with-device": ["root", "direct"],
        "device-chain": ["device", "chain"],
    }
    for name, parts in joined.items():
        (folder / f"{name}.pem").write_text("".join((folder / f"{part}.pem").read_text() for part in parts))
    (folder / "device-chain.key").write_text((folder / "device.key").read_text())
    return root


CLIENTS = [None, "direct", "device", "device-chain", "stranger", "of-old"]
REQUIRED = "certfile fullchain.pem\nrequire_certificate true\n"


def admitted_by_certificate(pki, port, **options):
    """Each client trusts only the root."""
    return [client for client in CLIENTS if connects(port, tls=pki.context(client), **options)]


@pytest.mark.parametrize(
    ("lines", "admitted"),
    [
        ("certfile cert.pem\ncafile chain.pem", CLIENTS),
        ("certfile cert.pem\ncafile both.pem", CLIENTS),
        ("certfile fullchain.pem", CLIENTS),
        ("certfile fullchain.pem\ncafile other.pem", CLIENTS),
        ("certfile cert.pem", []),
        (f"{REQUIRED}cafile root.pem", ["direct", "device-chain"]),
        (f"{REQUIRED}cafile both.pem", ["direct", "device", "device-chain"]),
        ("certfile cert.pem\nrequire_certificate true\ncafile both.pem", ["direct", "device", "device-chain"]),
    ],
)
@pytest.mark.parametrize("protocol", ["mqtt", pytest.param("websockets", marks=pytest.mark.full)])
def test_certificates_and_chains(migration, pki, protocol, lines, admitted):
    plain, port = free_ports(2)
    # mosquitto 2.0.11 does not start with only a WebSocket listener
    listeners = f"listener {plain} {LOOPBACK}\nlistener {port} {LOOPBACK}"
    migration.run(f"{listeners}\nprotocol {protocol}\nallow_anonymous true\nkeyfile cert.key\n{lines}")
    assert migration.agreed(lambda: admitted_by_certificate(pki, port, is_websocket=protocol != "mqtt")) == admitted


def test_a_chain_is_read_where_certbot_renews_it(migration, pki):
    (port,) = free_ports(1)
    migration.run(f"listener {port} {LOOPBACK}\nallow_anonymous true\nkeyfile cert.key\ncertfile cert.pem\ncafile chain.pem")
    Authority(migration.directory, "next", "chain", issuer=pki).issue_server("cert")
    assert migration.agreed(lambda: connects(port, tls=pki.context()))


@pytest.mark.parametrize(
    ("lines", "of_mosquitto", "why"),
    [
        ("cafile chain.pem", [], "lacks its root certificate"),
        ("cafile with-old.pem", ["direct", "device-chain"], "has expired"),
        ("cafile with-device.pem", ["direct", "device-chain"], "has CA:FALSE"),
        ("cafile both.pem\ncrlfile expired-crl.pem", [], "revocation list has expired"),
    ],
)
def test_the_import_fails_where_corqtt_would_admit_more(migration, pki, lines, of_mosquitto, why):
    (port,) = free_ports(1)
    printed = migration.run(f"listener {port} {LOOPBACK}\nallow_anonymous true\nkeyfile cert.key\n{REQUIRED}{lines}", status=1)
    assert why in printed and str(port) not in str(migration.settings)
    with migration.mosquitto():
        assert admitted_by_certificate(pki, port) == of_mosquitto


def listening(port, protocol, lines):
    (other,) = free_ports(1)
    # mosquitto 2.0.11 does not start with only a WebSocket listener
    return f"{lines.replace('PORT', str(port))}\nprotocol {protocol}\nlistener {other} {LOOPBACK}\npassword_file passwd"


def reachable(port, protocol):
    login = {"username": "ann", "password": b"pw", "is_websocket": protocol != "mqtt"}
    return [host for host in ADDRESSES if connects(port, host, **login)]


@pytest.mark.full
@pytest.mark.parametrize(
    ("protocol", "lines"),
    [
        *(("mqtt", f"listener PORT {host}") for host in ("", "0.0.0.0", "localhost", *ADDRESSES)),
        ("mqtt", "listener PORT\nsocket_domain ipv4"),
        ("mqtt", "listener PORT localhost\nsocket_domain ipv4"),
        ("mqtt", "port PORT\nbind_address localhost"),
        *(("websockets", f"listener PORT{rest}") for rest in ("", " ::1", "\nsocket_domain ipv4")),
    ],
)
def test_addresses(migration, protocol, lines):
    (port,) = free_ports(1)
    migration.run(listening(port, protocol, lines))
    assert migration.agreed(lambda: reachable(port, protocol))


@pytest.mark.parametrize("lines", ["listener PORT ::", "listener PORT\nsocket_domain ipv6"])
def test_the_import_fails_for_an_address_that_more_clients_would_reach(migration, lines):
    assert "corqtt also accepts IPv4" in migration.run(listening(*free_ports(1), "mqtt", lines), status=1)


def test_the_address_of_a_websocket_listener_is_obeyed_although_mosquitto_may_ignore_it(migration):
    (port,) = free_ports(1)
    assert "may have listened on all" in migration.run(listening(port, "websockets", f"listener PORT {LOOPBACK}"))
    with migration.corqtt():
        assert reachable(port, "websockets") == [LOOPBACK]
