# SPDX-License-Identifier: Apache-2.0
"""A verified client certificate as the user name."""

import contextlib

import pytest
from cryptography import x509
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import NameOID

from harness import V5, certificates, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, WRITE
from harness.transport import listener
from harness.wire import CONNACK, Wire, connect

COMMON = {"acl": {"devices/%u": WRITE}}


@pytest.fixture
def certificate_site(open_site):
    """Clients show the certificate of `client`; on the second listener they show none."""

    def start(name="cn", more=COMMON, **options):
        listeners = [(transport, listener(transport)) for transport in ("mtls", "tls")]
        return open_site(more=more, auth={"certificate-user": name}, listeners=listeners, **options)

    return start


def test_the_certificate_gives_the_user_name_and_replaces_the_password(certificate_site):
    site = certificate_site()
    admin = site.user({"#": BOTH})
    for claimed in (admin, (None, None)):
        client = site.connect(claimed)
        assert (may_publish(client, "devices/client"), may_publish(client, "other")) == (True, False)
    without_certificate = site.broker.endpoints[1]
    assert site.login(("client", None), endpoint=without_certificate) == BAD_LOGIN
    assert site.login(admin, endpoint=without_certificate) == ACCEPTED


@pytest.mark.parametrize(("name", "user"), [("cn", "sensor"), ("san", "sensor.example.com")])
def test_the_setting_chooses_the_name(certificate_site, name, user):
    authority = certificates.authority()
    authority.issue_client("sensor", dns_names=["sensor.example.com", "second.example.com"])
    site = certificate_site(name, blacklist={"auth": [{"username": user, "client": "barred"}]})
    endpoint = site.broker.endpoint
    for client_id, reason in [("other", ACCEPTED), ("barred", BAD_LOGIN)]:
        opened = authority.context("sensor").wrap_socket(endpoint.connect(), server_hostname="localhost")
        assert site.login((None, None), client_id, opened=opened) == reason


def test_a_certificate_without_that_name_is_refused(certificate_site):
    authority = certificates.authority()
    authority.issue_client("nameless", dns_names=[])
    site = certificate_site("san")
    opened = authority.context("nameless").wrap_socket(site.broker.endpoint.connect(), server_hostname="localhost")
    reason, line = site.cause((None, None), opened=opened)
    assert reason == BAD_LOGIN and "no usable DNS name" in line


def common_name(text, kind=_ASN1Type.UTF8String):
    return x509.NameAttribute(NameOID.COMMON_NAME, text, kind)


def socket_of(site, subject, raw=(b"", b"")):
    """A TLS socket whose certificate has this subject. `raw` replaces bytes that the library would not write."""
    authority, name = certificates.authority(), unique("subject")
    authority.issue_client(name)
    authority.change_subject(name, x509.Name(subject), raw)
    return authority.context(name).wrap_socket(site.broker.endpoint.connect(), server_hostname="localhost")


def test_a_common_name_of_any_string_type(certificate_site):
    site = certificate_site()
    kinds = (_ASN1Type.T61String, _ASN1Type.BMPString, _ASN1Type.UniversalString)
    for subject, raw, user in [
        *(([common_name("tür_1", kind)], (b"", b""), "tür_1") for kind in kinds),
        ([common_name("t?r_1", _ASN1Type.T61String)], (b"t?r_1", "tür_1".encode("latin-1")), "tür_1"),
        ([common_name("first"), common_name("second")], (b"", b""), "first"),
    ]:
        with contextlib.closing(Wire(site.broker, V5, opened=socket_of(site, subject, raw))) as wire:
            wire.send(connect(V5, unique("c")))
            assert wire.expect(CONNACK).reason == ACCEPTED, subject
            assert wire.publish(f"devices/{user}", qos=1).reason < 0x80, subject


def test_a_common_name_that_cannot_be_a_user_name_is_refused_with_its_cause(certificate_site):
    site = certificate_site()
    for subject, cause in [
        ([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "plant")], "its subject has no CN"),
        ([common_name("admin\0.example.com", _ASN1Type.BMPString), common_name("second")], "NUL character"),
    ]:
        reason, line = site.cause((None, None), opened=socket_of(site, subject))
        assert reason == BAD_LOGIN and cause in line


def test_the_source_can_bar_the_holder_of_a_certificate(certificate_site):
    site = certificate_site()
    client = site.connect((None, None))
    site.user(name="client", allow=False)
    assert client.await_closed() == NOT_AUTHORIZED
    assert site.login((None, None)) == BAD_LOGIN


def test_without_the_setting_a_certificate_replaces_nothing(certificate_site):
    site = certificate_site("off")
    assert (site.login(("client", None)), site.login(site.user())) == (BAD_LOGIN, ACCEPTED)
