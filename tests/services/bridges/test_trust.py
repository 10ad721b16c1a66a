# SPDX-License-Identifier: Apache-2.0
"""Certificates that mosquitto accepts and a browser would not, at a bridge's remote and at a webhook's receiver."""

import contextlib
import ssl

import pytest
import yaml
from cryptography import x509

from harness import wire
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.unruly import Remote
from harness.broker import SpawnedBroker
from harness.certificates import Authority
from harness.openssl import openssl, version_1
from harness.problems import await_problem
from harness.servers.receiver import Receiver

KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key -subj /CN=127.0.0.1"


def self_signed(directory):
    openssl(directory, f"req -x509 {KEY} -days 9 -out server.pem")


def of_version_1(directory):
    Authority(directory).issue_server()
    version_1(directory, "server")


def with_common_name_only(directory):
    authority = Authority(directory)
    authority.issue_server()
    authority.change_subject("server", x509.Name.from_rfc4514_string("CN=127.0.0.1"))


def expired(directory):
    Authority(directory).issue_server(days=-1)


def start(bed, trusted, version=ssl.TLSVersion.TLSv1_3):
    """A broker whose bridge and webhook go to servers with `server.pem`, and trust the file `trusted`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = version
    context.load_cert_chain(bed.directory / "server.pem", bed.directory / "server.key")
    remote = bed.enter_context(contextlib.closing(Remote(tls=context)))
    receiver = bed.enter_context(contextlib.closing(Receiver(tls=context).open()))
    tls = {"ca-cert": str(trusted)}
    block = bridge(remote.bridge_port, rule("a"), transport="mtls") | {"tls": tls}
    conf = {"mqtt": {"bridges": [block]}, "events": {"webhooks": [receiver.webhook(tls=tls)]}}
    site = SpawnedBroker(conf=yaml.safe_dump(conf), level="info")
    bed.callback(site.kill)
    wire.opened(site)[0].close()
    return site, receiver


@pytest.mark.parametrize(
    ("make", "version"),
    [
        (self_signed, ssl.TLSVersion.TLSv1_3),
        (of_version_1, ssl.TLSVersion.TLSv1_2),
        (of_version_1, ssl.TLSVersion.TLSv1_3),
        (with_common_name_only, ssl.TLSVersion.TLSv1_2),
    ],
)
def test_the_error_says_how_to_trust_exactly_that_certificate(bed, make, version):
    Authority(bed.directory)
    make(bed.directory)
    wary, _ = start(bed, bed.directory / "ca.pem", version)
    for subject in ("the bridge hub", "the webhook backend"):
        await_problem(wary, subject, "trust exactly this certificate", "tls.ca-cert")
    site, receiver = start(bed, bed.directory / "server.pem", version)
    report(site)
    receiver.await_events(1)


def test_a_trusted_certificate_has_to_be_valid_now(bed):
    expired(bed.directory)
    await_problem(start(bed, bed.directory / "server.pem")[0], "the bridge hub", "has expired")


def test_another_certificate_with_the_same_name_is_not_trusted(bed):
    self_signed(bed.directory)
    (bed.directory / "server.pem").replace(bed.directory / "trusted.pem")
    self_signed(bed.directory)
    await_problem(start(bed, bed.directory / "trusted.pem")[0], "the bridge hub", "not trusted")
