# SPDX-License-Identifier: Apache-2.0
"""A verified client certificate as the user name."""

import pytest

from auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from auth.sources import BOTH, WRITE
from harness import certificates
from harness.transport import listener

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


def test_the_source_can_bar_the_holder_of_a_certificate(certificate_site):
    site = certificate_site()
    client = site.connect((None, None))
    site.user(name="client", allow=False)
    assert client.await_closed() == NOT_AUTHORIZED
    assert site.login((None, None)) == BAD_LOGIN


def test_without_the_setting_a_certificate_replaces_nothing(certificate_site):
    site = certificate_site("off")
    assert (site.login(("client", None)), site.login(site.user())) == (BAD_LOGIN, ACCEPTED)
