# SPDX-License-Identifier: Apache-2.0
"""For each listener, the clients that can connect to mosquitto can connect after the import, and no others."""

import contextlib
import socket
import ssl
import subprocess

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from harness import DEADLINE, V5, V311, unique
from harness.certificates import Authority, constraints, key_usage
from harness.openssl import version_1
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
    except ConnectionError, ssl.SSLError:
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


def test_the_user_name_stays_the_client_id(migration):
    (port,) = free_ports(1)
    migration.users.acl.write_text("pattern devices/%c\n")
    migration.run(
        f"listener {port} {LOOPBACK}\nuse_username_as_clientid true\nallow_anonymous true\npassword_file passwd\nacl_file acl"
    )

    def allowed():
        with contextlib.closing(Wire(None, V5, socket.create_connection((LOOPBACK, port), DEADLINE))) as wire:
            wire.connect("other", username="ann", password=b"pw")
            topics = [topic for topic in ("devices/ann", "devices/other") if (wire.publish(topic, qos=1).reason or 0) < 0x80]
        return topics, connects(port)

    assert migration.agreed(allowed) == (["devices/ann"], False)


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
        root.join(name, *parts)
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
        (f"{REQUIRED}cafile with-device.pem", ["direct", "device-chain"]),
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
        ("cafile both.pem\ncrlfile expired-crl.pem", [], "revocation list of CN=issuing has expired"),
    ],
)
def test_the_import_fails_where_corqtt_would_admit_more(migration, pki, lines, of_mosquitto, why):
    (port,) = free_ports(1)
    printed = migration.run(f"listener {port} {LOOPBACK}\nallow_anonymous true\nkeyfile cert.key\n{REQUIRED}{lines}", status=1)
    assert why in printed and str(port) not in str(migration.settings)
    with migration.mosquitto():
        assert admitted_by_certificate(pki, port) == of_mosquitto


POLICIES = x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier("2.23.140.1.2.1"), None)])
UNKNOWN = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.32473.1"), b"\x05\x00")
FOR_SERVERS = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
ONLY_EXAMPLE = x509.NameConstraints([x509.DNSName("example.com")], None)
OF_TOP = ["top", "of-top", "of-sub", "of-sub-chain"]


def with_ca(*extensions, **options):
    return {"extensions": [constraints(**options), *extensions]}


def below_top(pki, **options):
    """The root `top` with these options, and the CA `sub` below it. Each has a client and a list. Returns `sub`."""
    top = Authority(pki.directory, "top", "top", **{**with_ca(), **options})
    sub = Authority(pki.directory, "sub", "sub", issuer=top)
    for name, authority in {"top": top, "sub": sub}.items():
        authority.issue_client(f"of-{name}")
        authority.revoke(file=f"{name}-crl.pem")
    pki.join("of-sub-chain", "of-sub", "sub")
    pki.file("of-sub-chain.key").write_text(pki.file("of-sub.key").read_text())
    return sub


def run_with(migration, pki, cafile, crlfile="", *, lines="", status=0):
    """Imports a listener with these joined files. Returns what was printed, and a function that tells which clients connect."""
    (port,) = free_ports(1)
    lines += f"\ncafile {pki.join('cafile', *cafile.split())}"
    if crlfile:
        lines += f"\ncrlfile {pki.join('crlfile', *crlfile.split())}"
    printed = migration.run(f"listener {port} {LOOPBACK}\nallow_anonymous true\nkeyfile cert.key\n{REQUIRED}{lines}", status)
    assert (str(port) in str(migration.settings)) == (status == 0)
    return printed, lambda clients=OF_TOP[1:]: [name for name in clients if connects(port, tls=pki.context(name))]


@pytest.mark.full
@pytest.mark.parametrize(
    ("top", "cafile", "crlfile", "admitted"),
    [
        (with_ca(path_length=0), "top", "", ["of-top"]),
        (with_ca(path_length=1), "top sub", "", OF_TOP[1:]),
        (with_ca(POLICIES), "top sub", "", OF_TOP[1:]),
        (with_ca(ONLY_EXAMPLE), "top", "", []),
        ({"extensions": [key_usage(signs=True)]}, "top", "", ["of-top", "of-sub-chain"]),
        ({}, "top sub top-crl", "", OF_TOP[1:]),
        ({}, "top sub", "top-crl", ["of-top"]),
        ({}, "top sub top-crl", "top-crl sub-crl", OF_TOP[1:]),
    ],
)
def test_unusual_cas(migration, pki, top, cafile, crlfile, admitted):
    below_top(pki, **top)
    _, connecting = run_with(migration, pki, cafile, crlfile)
    assert migration.agreed(connecting) == admitted


def test_the_import_fails_for_a_revoked_ca(migration, pki):
    Authority(pki.directory, "sub", "sub", issuer=pki)
    pki.revoke("sub", file="root-crl.pem")
    printed, _ = run_with(migration, pki, "root sub", "root-crl", status=1)
    assert "revokes the CA CN=sub" in printed


@pytest.mark.full
def test_a_root_of_version_1(migration, pki):
    below_top(pki)
    version_1(pki.directory, "top")
    _, connecting = run_with(migration, pki, "top sub")
    assert migration.agreed(connecting) == OF_TOP[1:]


@pytest.mark.full
@pytest.mark.parametrize("extensions", [[], [constraints(ca=False)]], ids=["bare", "no-ca"])
@pytest.mark.parametrize("is_self_signed", [True, False])
def test_a_device_among_the_cas_vouches_for_nobody_else(migration, pki, extensions, is_self_signed):
    below_top(pki, extensions=extensions, issuer=None if is_self_signed else pki)
    _, connecting = run_with(migration, pki, "root top")
    assert migration.agreed(lambda: connecting(OF_TOP)) == ["top"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("top", "cafile", "crlfile", "of_mosquitto", "why"),
    [
        (with_ca(path_length=0), "top sub", "", ["of-top"], "more CAs below it than its pathlen allows"),
        ({"age_days": -1}, "top", "", [], "is not valid yet"),
        ({"days": -1}, "top sub", "", [], "has expired"),
        (with_ca(key_usage(signs=False)), "top", "", [], "without keyCertSign"),
        (with_ca(FOR_SERVERS), "top", "", [], "without clientAuth"),
        (with_ca(UNKNOWN), "top", "", [], "unknown critical extension 1.3.6.1.4.1.32473.1"),
        (with_ca(ONLY_EXAMPLE), "top sub", "", [], "has nameConstraints"),
        ({"extensions": []}, "top sub", "", [], "lacks CA:TRUE"),
        (with_ca(key_usage(signs=True, signs_lists=False)), "top", "top-crl", [], "without cRLSign"),
        ({}, "top sub sub-crl", "top-crl", OF_TOP[1:], "cafile.pem holds a revocation list"),
    ],
)
def test_the_import_fails_for_a_ca_that_the_brokers_judge_differently(migration, pki, top, cafile, crlfile, of_mosquitto, why):
    below_top(pki, **top)
    printed, connecting = run_with(migration, pki, cafile, crlfile, status=1)
    assert why in printed
    with migration.mosquitto():
        assert connecting() == of_mosquitto


@pytest.mark.full
def test_the_import_fails_for_a_revocation_list_in_capath(migration, pki):
    below_top(pki)
    (capath := pki.directory / "capath").mkdir()
    pki.file("sub-crl.pem").rename(capath / "sub-crl.pem")
    subprocess.run(["openssl", "rehash", capath], check=True, timeout=DEADLINE)
    printed, connecting = run_with(migration, pki, "top sub", "top-crl", lines=f"capath {capath}", status=1)
    assert ".r0 holds a revocation list" in printed
    with migration.mosquitto():
        assert connecting() == OF_TOP[1:]


@pytest.mark.full
@pytest.mark.parametrize(
    ("key", "digest", "why"),
    [("ec -pkeyopt ec_paramgen_curve:P-521", "sha256", "has an ECDSA P-521 key"), ("rsa:2048", "sha1", "MD5 or SHA-1")],
)
def test_the_import_fails_for_a_cas_algorithm(migration, pki, key, digest, why):
    below_top(pki)
    request = f"req -x509 -nodes -newkey {key} -{digest} -subj /CN=odd -CA top.pem -CAkey top.key -keyout odd.key -out odd.pem"
    subprocess.run(["openssl", *request.split()], cwd=pki.directory, check=True, capture_output=True, timeout=DEADLINE)
    assert why in run_with(migration, pki, "top odd", status=1)[0]


@pytest.mark.full
def test_the_import_names_what_it_cannot_see_in_the_clients_certificates(migration, pki):
    clients = {"certificatePolicies": [POLICIES], "CA:TRUE": [constraints()], "keyUsage": [key_usage(signs=True)]}
    for name, extensions in clients.items():
        Authority(pki.directory, name, name, issuer=pki, extensions=extensions)
    printed, connecting = run_with(migration, pki, "root")
    (note,) = (line for line in printed.splitlines() if "cannot see your clients' certificates" in line)
    assert "certificatePolicies" in note and "CA:TRUE" in note
    with migration.mosquitto():
        assert connecting(clients) == ["certificatePolicies", "CA:TRUE"]
    with migration.corqtt():
        assert connecting(clients) == []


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


@pytest.mark.parametrize(
    "lines",
    [
        "listener PORT 0.0.0.0\nlistener PORT ::",
        "listener PORT\nsocket_domain ipv6\nmax_connections 9\nlistener PORT\nmax_connections 9\nsocket_domain ipv4",
    ],
)
def test_a_listener_for_each_family_becomes_one_for_both(migration, lines):
    (port,) = free_ports(1)
    migration.run(f"password_file passwd\n{lines.replace('PORT', str(port))}")
    assert migration.agreed(lambda: reachable(port, "mqtt")) == ADDRESSES


def test_one_family_does_not_get_the_access_of_the_other(migration):
    lines = "listener 1883 ::\nallow_anonymous true\nlistener 1883 0.0.0.0\npassword_file passwd"
    assert "commented out" in migration.run(f"per_listener_settings true\n{lines}", status=1)
    assert [each["address"] for each in migration.settings["mqtt"]["listeners"]] == ["0.0.0.0:1883"]


@pytest.mark.parametrize("lines", ["listener PORT ::", "listener PORT\nsocket_domain ipv6"])
def test_the_import_fails_for_an_address_that_more_clients_would_reach(migration, lines):
    assert "corqtt also accepts IPv4" in migration.run(listening(*free_ports(1), "mqtt", lines), status=1)


def test_the_address_of_a_websocket_listener_is_obeyed_although_mosquitto_may_ignore_it(migration):
    (port,) = free_ports(1)
    assert "may have listened on all" in migration.run(listening(port, "websockets", f"listener PORT {LOOPBACK}"))
    with migration.corqtt():
        assert reachable(port, "websockets") == [LOOPBACK]
