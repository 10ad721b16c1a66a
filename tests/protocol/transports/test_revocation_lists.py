# SPDX-License-Identifier: Apache-2.0
"""Signatures, key usages and revoked serial numbers, as `openssl verify` judges them."""

import contextlib
import datetime
import ssl
import subprocess
from typing import NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import NameOID

from harness import DEADLINE, V5, unique
from harness.broker import ExitedAtStart
from harness.certificates import DAY, Authority, constraints, key_usage, pem
from harness.openssl import distribution_point
from harness.transport import LOOPBACK, listener
from harness.wire import Wire, connect

KEYS = {
    "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "p384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "p521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "rsa": lambda: rsa.generate_private_key(65537, 2048),
    "ed25519": ed25519.Ed25519PrivateKey.generate,
}
SHA256, SHA384, SHA512 = hashes.SHA256(), hashes.SHA384(), hashes.SHA512()
PSS = padding.PSS(padding.MGF1(SHA256), SHA256.digest_size)
POINT = "http://ca.example/part"
CHAIN = ["root", "middle", "issuing", "device"]
SERIALS = {"root": 1, "middle": 0x80, "issuing": 2**158, "device": 0xFF00}


class Certificate(NamedTuple):
    key: str = "p256"
    digest: object = SHA256
    usage: x509.KeyUsage = None
    point: str = None


class List(NamedTuple):
    of: str
    revokes: str = ""
    digest: object = SHA256
    rsa_padding: object = None
    age_days: int = 2
    point: str = None
    has_key_id: bool = True
    is_forged: bool = False
    string_type: _ASN1Type = _ASN1Type.UTF8String


class Case(NamedTuple):
    """`lists` replace the empty ones of their CAs. `verdict`: None admits; else a part of the log, or of the start's error."""

    verdict: str
    lists: list = ()
    certificates: dict = None
    trusted: str = "root"
    without_list: str = ""
    fails_start: bool = False
    openssl_differs: bool = False


def name_of(name, string_type=_ASN1Type.UTF8String):
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name, _type=string_type)])


def sign(builder, key, digest, **options):
    return pem(builder.sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else digest, **options))


def write_files(folder, case):
    """`trusted.pem`, `lists.pem`, and `device.pem` with its intermediates beside `device.key`."""
    now, keys, texts = datetime.datetime.now(datetime.UTC), {}, {}
    for issuer, name in zip(["root", *CHAIN], CHAIN, strict=False):
        wanted, is_ca = (case.certificates or {}).get(name, Certificate()), name != "device"
        keys[name] = KEYS[wanted.key]()
        builder = (
            x509.CertificateBuilder(name_of(issuer), name_of(name), keys[name].public_key(), SERIALS[name])
            .not_valid_before(now - DAY)
            .not_valid_after(now + 90 * DAY)
            .add_extension(constraints(ca=is_ca), critical=True)
            .add_extension(wanted.usage or key_usage(signs=is_ca), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(keys[name].public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(keys[issuer].public_key()), critical=False)
        )
        if wanted.point:
            point = x509.DistributionPoint([x509.UniformResourceIdentifier(wanted.point)], None, None, None)
            builder = builder.add_extension(x509.CRLDistributionPoints([point]), critical=False)
        texts[name] = sign(builder, keys[issuer], wanted.digest)

    def list_text(wanted):
        builder = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(name_of(wanted.of, wanted.string_type))
            .last_update(now - wanted.age_days * DAY)
            .next_update(now + (31 - wanted.age_days) * DAY)
            .add_extension(x509.CRLNumber(100 - wanted.age_days), critical=False)
        )
        if wanted.has_key_id:
            builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(keys[wanted.of].public_key()), False)
        if wanted.point:
            builder = builder.add_extension(distribution_point(wanted.point), critical=True)
        for name in wanted.revokes.split():
            builder = builder.add_revoked_certificate(x509.RevokedCertificateBuilder(SERIALS[name], now - DAY).build())
        return sign(builder, KEYS["p256"]() if wanted.is_forged else keys[wanted.of], wanted.digest, rsa_padding=wanted.rsa_padding)

    named = {each.of for each in case.lists} | set(case.without_list.split())
    lists = [*case.lists, *(List(name) for name in CHAIN[:-1] if name not in named)]
    (folder / "lists.pem").write_bytes(b"".join(map(list_text, lists)))
    (folder / "trusted.pem").write_bytes(b"".join(texts[name] for name in case.trusted.split()))
    (folder / "device.pem").write_bytes(b"".join(texts[name] for name in CHAIN[:0:-1]))
    key = keys["device"].private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "device.key").write_bytes(key)


REVOKED, CA_REVOKED, WRONG = "it is revoked", "a CA above it is revoked", "whose signature is wrong"
NO_LISTS, NO_CERTIFICATES = key_usage(signs=True, signs_lists=False), key_usage(signs=False)
AT_POINT = {"device": Certificate(point=POINT)}
ALL = "root middle issuing"
SIGNERS = {
    "p256-sha384": ("p256", {"digest": SHA384}),
    "p384": ("p384", {"digest": SHA384}),
    "rsa-sha512": ("rsa", {"digest": SHA512}),
    "rsa-pss": ("rsa", {"rsa_padding": PSS}),
    "ed25519": ("ed25519", {}),
}
CASES = {
    "nothing revoked": Case(None),
    "device": Case(REVOKED, [List("issuing", "device")]),
    "issuing CA": Case(CA_REVOKED, [List("middle", "issuing")]),
    "middle CA": Case(CA_REVOKED, [List("root", "middle")]),
    "trusted middle CA": Case(CA_REVOKED, [List("root", "middle")], trusted=ALL),
    "root by itself": Case(CA_REVOKED, [List("root", "root")]),
    "the serial in another CA's list": Case(None, [List("root", "device issuing")]),
    "only in a replaced list": Case(None, [List("issuing", "device", age_days=3), List("issuing")]),
    "another string type": Case(CA_REVOKED, [List("root", "middle", string_type=_ASN1Type.PrintableString)]),
    "no key id": Case(CA_REVOKED, [List("root", "middle", has_key_id=False)]),
    "no list": Case("no revocation list", without_list="issuing"),
    "complete list beside a newer part": Case(
        REVOKED, [List("issuing", "device"), List("issuing", age_days=1, point=POINT)], {"device": Certificate()}
    ),
    "part": Case(None, [List("issuing", point=POINT)], AT_POINT),
    "in a part": Case(REVOKED, [List("issuing", "device", point=POINT)], AT_POINT),
    "a part that the certificate does not name": Case("no revocation list", [List("issuing", point=POINT)]),
    **{
        f"{name}, {'revoked' if revokes else 'good'}": Case(
            CA_REVOKED if revokes else None, [List("root", revokes, **options)], {"root": Certificate(key)}
        )
        for name, (key, options) in SIGNERS.items()
        for revokes in ("", "middle")
    },
    "ecdsa-sha512": Case("algorithm is not supported", [List("root", "middle", SHA512)], fails_start=True),
    "p521": Case("an ECDSA P-521 key", [List("root", "middle")], {"root": Certificate("p521")}, ALL, fails_start=True),
    "a revoked CA that is signed with ecdsa-sha512": Case(
        CA_REVOKED, [List("root", "middle")], {"middle": Certificate(digest=SHA512)}, ALL
    ),
    "forged for the root": Case("has not signed", [List("root", is_forged=True)], fails_start=True),
    "forged for the middle CA": Case(WRONG, [List("middle", is_forged=True)]),
    "forged without a key id": Case(WRONG, [List("middle", is_forged=True, has_key_id=False)]),
    "forged and newer": Case(WRONG, [List("issuing"), List("issuing", age_days=1, is_forged=True)]),
    "root without cRLSign": Case("lacks cRLSign", [], {"root": Certificate(usage=NO_LISTS)}, fails_start=True),
    "middle CA without cRLSign": Case("without cRLSign", [], {"middle": Certificate(usage=NO_LISTS)}),
    "issuing CA without cRLSign": Case("without cRLSign", [], {"issuing": Certificate(usage=NO_LISTS)}),
    "root without keyCertSign": Case("lacks keyCertSign", [], {"root": Certificate(usage=NO_CERTIFICATES)}, fails_start=True),
    "middle CA without keyCertSign": Case("without keyCertSign", [], {"middle": Certificate(usage=NO_CERTIFICATES)}),
    "device without digitalSignature": Case("lacks digitalSignature", [], {"device": Certificate(usage=key_usage(signs=True))}),
    "revoked in an outdated list": Case(REVOKED, [List("issuing", "device", age_days=40)]),
    "revoked and trusted alone": Case(CA_REVOKED, [List("middle", "issuing")], trusted="issuing"),
    "outdated list": Case(None, [List("issuing", age_days=40)], openssl_differs=True),
    "no list of the root": Case(None, without_list="root", openssl_differs=True),
    "no list of the middle CA": Case(None, without_list="middle", openssl_differs=True),
    "trusted alone": Case(None, trusted="issuing", openssl_differs=True),
}
QUICK = ["nothing revoked", "complete list beside a newer part", "ecdsa-sha512", "p521", "forged for the middle CA"]


def openssl_admits(folder):
    line = "verify -purpose sslclient -crl_check_all -CRLfile lists.pem -trusted trusted.pem -untrusted device.pem device.pem"
    done = subprocess.run(["openssl", *line.split()], cwd=folder, capture_output=True, text=True, check=False, timeout=DEADLINE)
    assert done.returncode == 0 or "verification failed" in done.stdout + done.stderr, done.stderr
    return done.returncode == 0


def admits(broker, server):
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        opened = server.context("device").wrap_socket(broker.endpoint.connect(), server_hostname=LOOPBACK)
        with contextlib.closing(Wire(None, V5, opened)) as wire:
            wire.send(connect(V5, unique("c")))
            return wire.receive() is not None
    return False


def start(spawn, server):
    block = listener("mtls", server)
    block["tls"] |= {"ca-cert": str(server.file("trusted.pem")), "crl": str(server.file("lists.pem"))}
    return spawn(listeners=[("mtls", block)], level="info")


@pytest.fixture
def server(tmp_path):
    made = Authority(tmp_path)
    made.issue_server()
    return made


@pytest.mark.parametrize("name", [pytest.param(name, marks=() if name in QUICK else pytest.mark.full) for name in CASES])
def test_a_chain_is_judged_as_by_openssl(spawn, server, name):
    case = CASES[name]
    write_files(server.directory, case)
    assert openssl_admits(server.directory) == (case.verdict is None and not case.openssl_differs)
    if case.fails_start:
        with pytest.raises(ExitedAtStart, match=rf"(lists|trusted)\.pem holds .*{case.verdict}"):
            start(spawn, server)
        return
    broker = start(spawn, server)
    assert admits(broker, server) == (case.verdict is None)
    if case.verdict:
        broker.await_line("CN=device", case.verdict)


def test_a_list_that_cannot_be_verified_fails_the_reload(spawn, server):
    write_files(server.directory, CASES["nothing revoked"])
    broker = start(spawn, server)
    other = server.directory / "other"
    other.mkdir()
    write_files(other, CASES["ecdsa-sha512"])
    (other / "lists.pem").replace(server.file("lists.pem"))
    broker.reload()
    broker.await_line("lists.pem", "algorithm is not supported")
    assert admits(broker, server)
