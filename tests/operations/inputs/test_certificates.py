# SPDX-License-Identifier: Apache-2.0
"""Certificates and keys as OpenSSL and editors leave them."""

import contextlib
import socket
import ssl
import textwrap
import time

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from harness import DEADLINE, V5, Deadline
from harness.certificates import Authority
from harness.command_line import check
from harness.ctl import Ctl
from harness.login import initial_password_file
from harness.openssl import distribution_point, openssl, version_1
from harness.ports import free_ports
from harness.transport import listener
from harness.wire import Wire

CONF = "mqtt: {tls: {server-cert: server.pem, server-key: server.key}}"


@pytest.fixture
def authority(tmp_path):
    made = Authority(tmp_path)
    made.issue_server()
    (tmp_path / "c.yml").write_text(CONF)
    return made


def serve(spawn, authority, **more):
    files = {"server-cert": str(authority.file("server.pem")), "server-key": str(authority.file("server.key")), **more}
    return spawn(listeners=[("tls", {"kind": "tls", "address": "127.0.0.1:0", "tls": files})], level="info")


def logged_in(broker, folder):
    ctl = Ctl(folder)
    passwords = f"{initial_password_file(broker).read_text().strip()}\nthe operator's own password\n"
    ctl.run("login", "--url=http://{}:{}".format(*broker.http), stdin=passwords)
    return ctl


def shake_hands(broker, context):
    plain = socket.create_connection((broker.host, broker.port), DEADLINE)
    with context.wrap_socket(plain, server_hostname="localhost") as encrypted:
        encrypted.sendall(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01c")
        return encrypted.recv(4)


def der_key(pem):
    key = serialization.load_pem_private_key(pem.encode(), None)
    return key.private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )


HARMLESS = {
    "bom": lambda own, _ca, key: (own.encode("utf-8-sig"), key.replace("\n", "\r\n").encode("utf-8-sig")),
    "utf-16": lambda own, _ca, key: (own.encode("utf-16"), key.encode("utf-16")),
    "utf-16-be": lambda *texts: tuple(f"\ufeff{text}".replace("\n", "\r\n").encode("utf-16-be") for text in texts[::2]),
    "ca-first": lambda own, ca, key: ((ca + own).encode(), key.encode()),
    "one-file": lambda own, _ca, key: (b"Bag Attributes: M\xfcller\n" + (key + own).encode(),) * 2,
    "commented": lambda own, ca, key: ((textwrap.indent(ca, "# ") + own).encode(), key.encode()),
    "der": lambda own, _ca, key: (ssl.PEM_cert_to_DER_cert(own), der_key(key)),
}


@pytest.mark.parametrize("form", HARMLESS)
def test_a_harmless_form_works(spawn, authority, form):
    own, key = authority.file("server.pem"), authority.file("server.key")
    own_bytes, key_bytes = HARMLESS[form](own.read_text(), authority.ca.read_text(), key.read_text())
    own.write_bytes(own_bytes)
    key.write_bytes(key_bytes)
    assert shake_hands(serve(spawn, authority), authority.context()) == b"\x20\x02\x00\x00"


NOT_PEM = {
    "joined": (lambda own, ca: own.strip() + ca, "has more than its BEGIN marker"),
    "indented": (lambda own, ca: textwrap.indent(ca, "    ") + own, "line 1 of"),
    "escaped": (lambda own, _ca: own.replace("\n", "\\n"), "by a line break"),
    "trusted": (lambda own, ca: own + ca.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "openssl x509 -in"),
    "cut off": (lambda own, ca: own + ca[:200], "has no END line"),
    "no end": (lambda own, ca: own.replace("-----END CERTIFICATE-----", "") + ca, "copy the file again"),
    "damaged": (lambda own, _ca: own.replace("MII", "M?I"), "is damaged"),
}


@pytest.mark.parametrize("form", NOT_PEM)
def test_no_section_is_passed_over_in_silence(tmp_path, authority, form):
    spoil, advice = NOT_PEM[form]
    own = authority.file("server.pem")
    own.write_text(spoil(own.read_text(), authority.ca.read_text()))
    status, report = check(tmp_path, "--conf=c.yml", "--tls=:8883")
    assert status == 1
    assert "server.pem" in report and advice in report, report


@pytest.mark.parametrize("encodings", [("utf-8", "utf-16-le"), ("utf-8", "utf-16"), ("utf-16", "utf-8")])
def test_a_section_in_another_encoding_is_not_passed_over(tmp_path, authority, encodings):
    own = authority.file("server.pem")
    own.write_bytes(own.read_text().encode(encodings[0]) + authority.ca.read_text().encode(encodings[1]))
    status, report = check(tmp_path, "--conf=c.yml", "--tls=:8883")
    assert status == 1
    assert "server.pem" in report and "save all of it as UTF-8" in report, report


@pytest.mark.parametrize(
    ("command", "parts"),
    [
        ("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out new", ("P-521", "P-256", "openssl genpkey")),
        ("ecparam -name secp256k1 -genkey -out new", ("secp256k1", "openssl genpkey")),
        ("genrsa -out new 1024", ("RSA key of 1024 bits", "2048")),
        ("genrsa -traditional -out new 1024", ("RSA key of 1024 bits", "2048")),
        ("genpkey -algorithm ED448 -out new", ("Ed448",)),
        ("pkey -in server.key -aes256 -passout pass:abcd -out new", ("is encrypted", "openssl pkey")),
        ("ec -in server.key -aes256 -passout pass:abcd -out new", ("is encrypted", "openssl pkey")),
        ("pkcs12 -export -inkey server.key -in server.pem -passout pass:abcd -out new", ("openssl pkcs12",)),
        ("pkey -in server.key -pubout -out new", ("it is a public key",)),
        ("x509 -in server.pem -out new", ("it is a certificate",)),
        ("genpkey -algorithm ED25519 -out new", ("do not belong to each other",)),
    ],
    ids=lambda value: value.split(" -out ")[0] if isinstance(value, str) else "",
)
def test_an_unusable_key_is_refused_with_its_cause(tmp_path, authority, command, parts):
    openssl(tmp_path, command)
    (tmp_path / "new").replace(authority.file("server.key"))
    status, report = check(tmp_path, "--conf=c.yml", "--tls=:8883")
    assert status == 1
    assert all(part in report for part in ("server.key", *parts)), report


@pytest.mark.usefixtures("authority")
def test_a_server_certificate_of_version_1_is_refused_with_the_command(tmp_path):
    version_1(tmp_path, "server")
    status, report = check(tmp_path, "--conf=c.yml", "--tls=:8883")
    assert status == 1
    assert "version 3 is required" in report
    assert "openssl x509 -req" in report


def test_a_client_certificate_of_version_1_is_logged_with_the_command(tmp_path, spawn, authority):
    authority.issue_client("old")
    version_1(tmp_path, "old")
    broker = serve(spawn, authority, **{"ca-cert": str(authority.ca)})
    with contextlib.suppress(OSError):
        assert not shake_hands(broker, authority.context("old"))
    broker.await_line("connection refused", "version 3 is required", "openssl x509 -req")


def log_in(broker, authority, name):
    opened = authority.context(name).wrap_socket(broker.endpoint.connect(), server_hostname="localhost")
    with contextlib.closing(Wire(None, V5, opened)) as wire:
        wire.connect()


@pytest.mark.parametrize("order", [("old", "new"), ("new", "old")], ids="-".join)
def test_the_newest_revocation_list_counts(spawn, authority, order):
    for name in ("good", "lost"):
        authority.issue_client(name)
    lists = {"old": authority.revoke(age_days=2).read_text(), "new": authority.revoke("lost").read_text()}
    authority.file("crl.pem").write_text("".join(lists[name] for name in order))
    block = listener("mtls", authority)
    block["tls"]["crl"] = str(authority.file("crl.pem"))
    broker = spawn(listeners=[("mtls", block)])
    log_in(broker, authority, "good")
    with pytest.raises(ssl.SSLError, match="REVOKED"):
        log_in(broker, authority, "lost")


def test_a_partitioned_list_covers_only_its_own_certificates(spawn, authority):
    for name, part in {"good": "a", "lost": "a", "other": "b", "unlisted": "c"}.items():
        point = x509.DistributionPoint([x509.UniformResourceIdentifier(f"http://ca.example/{part}")], None, None, None)
        authority.issue_client(name, extensions=[x509.CRLDistributionPoints([point])])
    authority.revoke("lost", file="a.pem", age_days=2, extensions=[distribution_point("http://ca.example/a")])
    authority.revoke(file="b.pem", extensions=[distribution_point("http://ca.example/b")])
    block = listener("mtls", authority)
    block["tls"]["crl"] = str(authority.join("lists", "a", "b"))
    broker = spawn(listeners=[("mtls", block)])
    for name in ("good", "other"):
        log_in(broker, authority, name)
    for name, cause in {"lost": "it is revoked", "unlisted": "no revocation list"}.items():
        with pytest.raises((ssl.SSLError, ConnectionError)):
            log_in(broker, authority, name)
        broker.await_line(f"CN={name}", cause)


@pytest.mark.parametrize(
    ("options", "status", "text"),
    [
        ({"extensions": [x509.DeltaCRLIndicator(1)]}, 1, "crl.pem holds a delta revocation list"),
        ({"extensions": [distribution_point(None)]}, 1, "crl.pem holds a revocation list whose issuingDistributionPoint"),
        ({"extensions": [distribution_point("http://ca.example/crl")], "age_days": 40}, 0, "crl.pem expired on 20"),
    ],
    ids=["delta", "nameless point", "expired"],
)
def test_the_check_names_the_fault_of_a_revocation_list(tmp_path, authority, options, status, text):
    block = listener("mtls", authority)
    block["tls"]["crl"] = str(authority.revoke(**options))
    (tmp_path / "c.yml").write_text(yaml.safe_dump({"mqtt": {"listeners": [block]}}))
    report = check(tmp_path, "--conf=c.yml")
    assert (report[0], text in report[1]) == (status, True), report[1]


def test_the_error_for_a_revocation_list_of_version_1_names_the_cure(tmp_path, authority):
    openssl(tmp_path, "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.pem -subj /CN=own")
    (tmp_path / "index").touch()
    (tmp_path / "number").write_text("01\n")
    block = listener("mtls", authority)
    block["tls"] |= {"ca-cert": "own.pem", "crl": "crl.pem"}
    (tmp_path / "c.yml").write_text(yaml.safe_dump({"mqtt": {"listeners": [block]}}))
    for cure, status in (("", 1), ("crlnumber = number\n", 0)):
        (tmp_path / "ca.cnf").write_text(f"[ca]\ndefault_ca = own\n[own]\ndatabase = index\ndefault_md = sha256\n{cure}")
        openssl(tmp_path, "ca -config ca.cnf -gencrl -crldays 1 -keyfile own.key -cert own.pem -out crl.pem")
        report = check(tmp_path, "--conf=c.yml")
        assert (report[0], "crlnumber" in report[1]) == (status, bool(status)), report[1]


@pytest.mark.parametrize(
    ("age_days", "days", "warning", "is_a_problem"),
    [
        (9, -1, "expired on", True),
        (80, 10, "expires on", True),
        (61, 29, "expires on", False),
        (59, 31, None, False),
        (0, 6, None, False),
        (5.5, 0.5, "expires on", True),
    ],
)
def test_expiry_is_warned_of_and_has_a_metric(tmp_path, spawn, authority, age_days, days, warning, is_a_problem):
    authority.issue_server(days=days, age_days=age_days)
    broker = serve(spawn, authority)
    report = check(tmp_path, "--conf=c.yml", "--tls=:8883")
    assert report[0] == 0
    for text in ("".join(broker.lines), report[1]):
        assert f"server.pem {warning}" in text if warning else "renew it" not in text
    path = authority.file("server.pem")
    expiry = x509.load_pem_x509_certificate(path.read_bytes()).not_valid_after_utc.timestamp()
    assert broker.metric("corqtt_certificate_expiry_timestamp_seconds", file=path) == expiry
    assert (broker.metric("corqtt_certificate_renewal_timestamp_seconds", file=path) < time.time()) == bool(warning)
    status = logged_in(broker, tmp_path).run("status", status=None)
    assert ("renew it" in status.stdout, status.returncode) == (is_a_problem, int(is_a_problem)), status.stdout
    assert "reload" not in status.stdout


@pytest.mark.full
def test_status_asks_for_a_reload_only_of_a_file_that_is_not_watched(tmp_path, spawn, authority):
    authority.issue_server(days=-1)
    Authority(tmp_path, "old", "old", days=-1)
    (port,) = free_ports(1)
    webhook = {"name": "hook", "url": f"https://127.0.0.1:{port}/", "tls": {"ca-cert": str(authority.file("old.pem"))}}
    broker = spawn(conf=yaml.safe_dump({"events": {"webhooks": [webhook]}}), listeners=[("tls", listener("tls", authority))])
    ctl = logged_in(broker, tmp_path)

    def status():
        return " ".join(ctl.run("status", status=None).stdout.split())

    assert "has expired; renew it; the broker notices the new file" in status()
    assert status().count("renew it, and run corqtt ctl reload") == 1
    authority.issue_server()
    deadline = Deadline("status no longer names the renewed certificate")
    while "server.pem" in status():
        deadline.pause()
