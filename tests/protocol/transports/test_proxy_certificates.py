# SPDX-License-Identifier: Apache-2.0
"""A client certificate that a load balancer has verified, and names in its PROXY header."""

import contextlib
import struct

import pytest
import yaml
from cryptography import x509
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import NameOID

from harness import V5, certificates, unique
from harness.broker import ExitedAtStart, SpawnedBroker
from harness.manual.examples import Examples
from harness.transport import LOOPBACK, listener, proxy_v2
from harness.wire import CONNACK, Wire, connect
from protocol.transports.proxies import haproxy

USERS = {"password-hash": 0, "users": {"ann": {"password": "pw"}}, "acl": {"users/%u": "write"}}
TRUSTED, OTHER = LOOPBACK, "127.0.0.2"
TLS, SHOWN, RESUMED = 1, 2, 4


def start(folder, auth=None, /, **keys):
    """The manual's settings. Both addresses may send a PROXY header."""
    (folder / "users.yml").write_text(yaml.safe_dump(USERS))
    (block,) = Examples("load-balancer.md")["proxy-certificates-from"]
    settings = yaml.safe_load(block.replace("10.0.0.10", TRUSTED).text)
    (own,) = settings.pop("mqtt")["listeners"]
    own |= listener("tcp") | {"proxy-protocol-from": [TRUSTED, OTHER]} | keys
    settings["auth"] |= {"way": 1, "datasource": "file", "conf-path": str(folder / "users.yml"), **(auth or {})}
    return SpawnedBroker(conf=yaml.safe_dump(settings), listeners=[(own["kind"], own)], shards=2, level="info")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    spawned = start(tmp_path_factory.mktemp("site"))
    yield spawned
    spawned.stop()


def user_of(opened, password=b"guess"):
    """Logs in as ann. Returns the user whose rules the client gets, or None if it is refused."""
    with contextlib.closing(Wire(None, V5, opened)) as wire:
        wire.send(connect(V5, unique("c"), username="ann", password=password))
        if wire.expect(CONNACK).reason != 0:
            return None
        (name,) = (name for name in ("ann", "client") if (wire.publish(f"users/{name}", qos=1).reason or 0) < 0x80)
        return name


def extension(kind, value):
    return struct.pack(">BH", kind, len(value)) + value


def tls(client=TLS | SHOWN | RESUMED, verify=0, names=(b"client",)):
    return extension(0x20, struct.pack(">BI", client, verify) + b"".join(extension(0x22, name) for name in names))


def behind(broker, extra, source=TRUSTED, **options):
    opened = broker.endpoint.connect((source, 0))
    opened.sendall(proxy_v2(("192.0.2.7", 4711), (LOOPBACK, 8883), extra=extra, **options))
    return opened


@pytest.mark.parametrize("client", [TLS | SHOWN, TLS | RESUMED])
def test_a_verified_name_is_the_user(broker, client):
    assert user_of(behind(broker, tls(client))) == "client"


IGNORED = {
    "from an untrusted address": {"extra": tls(), "source": OTHER},
    "not verified": {"extra": tls(verify=21)},
    "no certificate shown": {"extra": tls(TLS)},
    "no TLS": {"extra": tls(SHOWN)},
    "no name": {"extra": tls(names=[])},
    "two names": {"extra": tls(names=[b"client", b"client"])},
    "twice": {"extra": tls() * 2},
    "the proxy's own connection": {"extra": tls(), "command": 0},
}


@pytest.mark.parametrize("header", IGNORED.values(), ids=IGNORED)
def test_otherwise_the_password_counts(broker, header):
    assert [user_of(behind(broker, **header), password) for password in (b"guess", b"pw")] == [None, "ann"]


def test_the_log_says_that_the_header_lacks_the_name(broker):
    assert user_of(behind(broker, tls(names=[]))) is None
    broker.await_line("sent no common name", "send-proxy-v2-ssl-cn")


@pytest.mark.parametrize("name", [b"", b"a\0b", b"\xff", "client".encode("utf-16-be")])
def test_a_name_that_is_no_user_name_is_refused(broker, name):
    assert user_of(behind(broker, tls(names=[name])), b"pw") is None


def test_no_proxy_is_trusted_by_default(tmp_path):
    with contextlib.ExitStack() as stack:
        stack.callback((own := start(tmp_path, **{"proxy-certificates-from": None})).stop)
        assert user_of(behind(own, tls())) is None


@pytest.mark.parametrize(
    ("auth", "keys", "problem"),
    [
        ({}, {"proxy-certificates-from": ["0.0.0.0/0"]}, "everybody"),
        ({}, {"proxy-protocol-from": None}, "needs the PROXY header"),
        ({"certificate-user": "san"}, {}, "only the common name"),
        ({"certificate-tenant": "o"}, {}, "has no tenant"),
        ({}, {"auth": 0}, "checks no logins"),
        ({}, listener("mtls"), "with the load balancer's"),
    ],
)
def test_settings_that_would_admit_the_wrong_user_are_refused(tmp_path, auth, keys, problem):
    with pytest.raises(ExitedAtStart, match=f"proxy-certificates-from.*{problem}"):
        start(tmp_path, auth, **keys).stop()


@pytest.mark.full
def test_haproxy_names_only_the_certificates_that_it_has_verified(broker, tmp_path):
    authority = certificates.authority()
    # without these, HAProxy itself ends the handshake of a bad certificate
    with haproxy(tmp_path, broker, authority=authority, bind_options="ca-ignore-err all crt-ignore-err all") as front:

        def through(certificate):
            return authority.context(certificate).wrap_socket(front.connect(), server_hostname=LOOPBACK)

        assert user_of(through("client")) == "client"
        for certificate in (None, "revoked", "expired", "stranger"):
            assert [user_of(through(certificate), password) for password in (b"guess", b"pw")] == [None, "ann"], certificate


@pytest.mark.full
def test_the_log_names_a_forgotten_cn_in_haproxy(tmp_path):
    authority = certificates.authority()
    with contextlib.ExitStack() as stack:
        stack.callback((own := start(tmp_path)).stop)
        forgetful = haproxy(tmp_path, own, authority=authority, change=lambda text: text.replace("-ssl-cn", "-ssl"))
        front = stack.enter_context(forgetful)
        assert user_of(authority.context("client").wrap_socket(front.connect(), server_hostname=LOOPBACK)) is None
        own.await_line("sent no common name", "send-proxy-v2-ssl-cn")


@pytest.mark.full
@pytest.mark.parametrize("kind", ["PrintableString", "T61String", "BMPString", "UniversalString"])
def test_a_name_behind_haproxy_gives_its_user_or_a_refusal_with_the_cause(tmp_path, kind):
    authority = certificates.write_all(tmp_path)
    authority.change_subject("client", x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "client", _ASN1Type[kind])]))
    (folder := tmp_path / "proxy").mkdir()
    with contextlib.ExitStack() as stack:
        stack.callback((own := start(tmp_path)).stop)
        front = stack.enter_context(haproxy(folder, own, authority=authority))
        user = user_of(authority.context("client").wrap_socket(front.connect(), server_hostname=LOOPBACK), b"pw")
        if kind in {"PrintableString", "T61String"}:
            assert user == "client"
        else:
            assert user is None
            own.await_line("such as a BMPString")
