# SPDX-License-Identifier: Apache-2.0
"""The requests that an HTTP service gets, and what its answers mean."""

import contextlib
import ssl
import threading
import time

import pytest
import yaml

from harness import DEADLINE, V311, certificates, unique, websocket
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, killed, may_publish
from harness.auth.sources import BOTH, Settings
from harness.cluster import Cluster
from harness.servers.service import Reply, Service
from harness.transport import listener
from harness.waiting import await_fact
from harness.wire import Wire, connect, opened, publish

JSON, FORM = "application/json", "application/x-www-form-urlencoded"
PAGE = "<!DOCTYPE html>\n<html><body>Try again later</body></html>"


@pytest.fixture
def service():
    with contextlib.closing(Service()) as service:
        service.passwords["ann"] = "pw"
        yield service


def source(service, query=""):
    urls = {"auth-url": service.url(f"/auth{query}"), "acl-url": service.url(f"/acl{query}")}
    return Settings("http", {"auth-mode": 1, "acl-mode": 1, **urls})


@pytest.mark.parametrize(
    ("method", "content_type", "expected"),
    [("get", JSON, ("GET", None)), ("post", JSON, ("POST", JSON)), ("GET", f"{JSON}; charset=utf-8", ("POST", FORM))],
)
def test_the_requests(open_site, service, method, content_type, expected):
    name, password = "a&password=b +ä", 'p"=%41#\n'
    service.passwords[name] = password
    site = open_site(source(service), {"method": method, "content-type": content_type})
    assert site.login((name, password)) == ACCEPTED
    assert [(request.path, request.fields) for request in service.requests] == [
        ("/auth", {"user": name, "password": password}),
        ("/acl", {"user": name}),
    ]
    assert {(request.method, request.headers["Content-Type"]) for request in service.requests} == {expected}


def test_extra_fields_a_binary_password_and_a_query_of_the_url(open_site, service):
    site = open_site(source(service, "?token=1"), {"method": "get", "extra-fields": True})
    site.login(("ann", b"\xff\x00"), "device")
    fields = {"token": "1", "user": "ann", "password": "\udcff\x00", "clientid": "device", "ip": "127.0.0.1"}
    assert service.requests[0].fields == fields


@pytest.mark.parametrize("allow_204", [False, True])
def test_the_answers_to_a_login(open_site, service, allow_204):
    site = open_site(source(service), {"acl-mode": 0, "allow-204": allow_204})
    for reply, reason in [
        (Reply(200, "1"), ACCEPTED),
        (Reply(403, "1"), ACCEPTED),
        (Reply(200, '{"result": "allow"}'), ACCEPTED),
        (Reply(204), ACCEPTED if allow_204 else BAD_LOGIN),
        (Reply(200, "1\n"), BAD_LOGIN),
        (Reply(200), BAD_LOGIN),
        (Reply(200, '{"result": "deny"}'), BAD_LOGIN),
        (Reply(401, '{"result": "allow"}'), BAD_LOGIN),
        (Reply(403, PAGE), BAD_LOGIN),
        (Reply(404, "no such user"), BAD_LOGIN),
        (Reply(200, "0", {"Content-Type": "text/html"}), BAD_LOGIN),
        *((Reply(status, "1"), UNAVAILABLE) for status in (302, 407, 408, 421, 425, 429, 503)),
        (Reply(403, "slow down", {"Retry-After": 3}), UNAVAILABLE),
        (Reply(200, PAGE), UNAVAILABLE),
        (Reply(404, PAGE), UNAVAILABLE),
        (Reply(404, "404 page not found\n"), UNAVAILABLE),
        (Reply(200, '{"result": "al'), UNAVAILABLE),
        (Reply(200, "1" * 5_000_000), UNAVAILABLE),
    ]:
        service.reply = lambda _, reply=reply: reply
        assert site.login(("ann", "pw")) == reason, (reply.status, reply.body[:30])


def test_rules_of_another_shape_deny(open_site, service):
    site = open_site(source(service), {"auth-mode": 0})
    for body in ['{"#": 3}', '{"#": "3"}', '{"#": 3, "a": 1.5}', '["#"]', "1", ""]:
        service.reply = lambda _, body=body: Reply(200, body)
        assert may_publish(site.connect((unique("u"), "")), "t") == (body == '{"#": 3}'), body


def test_only_a_definite_answer_means_no_rules(open_site, service):
    site = open_site(source(service), {"auth-mode": 0})
    for reply in [Reply(204), Reply(200, "null"), Reply(404), Reply(404, "no such user"), Reply(403, '{"error": "no"}')]:
        service.reply = lambda _, reply=reply: reply
        assert not may_publish(site.connect((unique("u"), "")), "t"), reply
    assert site.broker.metric("corqtt_auth_source_failures_total") == 0
    cut = Reply(200, "{}", {"Content-Length": 99, "Connection": "close"})
    pages = [Reply(status, PAGE) for status in (200, 403, 404)] + [Reply(404, "404 page not found\n")]
    for reply in [Reply(429, "{}"), Reply(408), Reply(425), Reply(302), *pages, cut, Reply(200, '{"#": 3'), Reply(200, "busy")]:
        service.reply = lambda _, reply=reply: reply
        assert site.login((unique("u"), "")) == UNAVAILABLE, reply


def test_a_rate_limit_loses_no_acknowledged_message(open_site, service):
    service.rules["ann"] = {"#": BOTH}
    # A renewal at 0.9 ttl fails, and is repeated up to 2 s later. The rules lapse at twice the ttl.
    site = open_site(source(service), {"cache": {"ttl": "3s"}})
    publisher, subscriber = site.connect(("ann", "pw"), version=V311), site.connect(("ann", "pw"))
    subscriber.subscribe("t", qos=1)

    def message_arrives_and_source_is(state):
        publisher.publish("t", qos=1)
        assert subscriber.receive().topic == "t"
        return site.broker.metric("corqtt_auth_source_up") == state

    service.reply = lambda _: Reply(429, '{"error": "too many requests"}')
    await_fact(lambda: message_arrives_and_source_is(0), "a renewal has failed")
    assert site.login(("ann", "pw")) == UNAVAILABLE
    del service.reply
    await_fact(lambda: message_arrives_and_source_is(1), "a renewal has worked")


@contextlib.contextmanager
def held_login(service, directory, transport):
    """A cluster node, a connection whose login waits for the service, and the event that lets the service answer."""
    is_asked, may_answer = threading.Event(), threading.Event()

    def hold_the_slow_login(request):
        if request.fields["password"] == "slow":
            is_asked.set()
            may_answer.wait(DEADLINE)
        return Reply(200, "1")

    service.reply = hold_the_slow_login
    file = directory / "source.yml"
    file.write_text(yaml.safe_dump({**source(service).settings, "acl-mode": 0, "timeout": "1m"}))
    auth = {"way": 1, "datasource": "http", "conf-path": str(file)}
    cluster = Cluster(1, directory=directory, at_once=True, more={"auth": auth}, listeners=[(transport, listener(transport))])
    try:
        cluster.await_ready()
        with contextlib.closing(Wire(cluster.nodes[0], V311)) as slow:
            slow.send(connect(V311, "device", username="ann", password=b"slow"))
            assert is_asked.wait(DEADLINE)
            yield cluster.nodes[0], slow, may_answer
    finally:
        cluster.kill()


def send_close_notify(wire):
    wire.socket.setblocking(False)
    with pytest.raises(ssl.SSLWantReadError):
        wire.socket.unwrap()


GOODBYES = {"tls": send_close_notify, "wss": lambda wire: wire.socket.send_frame(websocket.CLOSE)}


@pytest.mark.parametrize("transport, says_goodbye", [("tcp", False), ("tls", False), ("ws", False), ("tls", True), ("wss", True)])
def test_a_slow_login_does_not_take_over_a_later_connection_in_a_cluster(service, tmp_path, transport, says_goodbye):
    with held_login(service, tmp_path, transport) as (node, older, may_answer), contextlib.closing(Wire(node, V311)) as newer:
        if says_goodbye:
            GOODBYES[transport](older)
        newer.connect("device", username="ann", password=b"quick")
        may_answer.set()
        node.await_line("a later connection has its client id")
        if not says_goodbye:
            older.expect_closed()
        newer.expect_alive()


@pytest.mark.parametrize("transport", ["tcp", "tls", "wss"])
def test_a_message_behind_a_slow_login_is_published_although_its_client_is_back(service, tmp_path, transport):
    with held_login(service, tmp_path, transport) as (node, older, may_answer):
        watcher, _ = opened(node, V311, username="ann", password=b"quick")
        watcher.subscribe("t")
        older.send(publish(V311, "t", b"early"))
        newer, _ = opened(node, V311, "device", username="ann", password=b"quick")
        may_answer.set()
        assert watcher.expect_message().payload == b"early"
        for wire in watcher, newer:
            wire.close()


def test_a_slow_service_may_use_up_a_password_and_is_not_asked_twice_for_long(open_site, service):
    site = open_site(source(service), {"acl-mode": 0, "timeout": "4s"})
    assert site.login(("ann", "pw")) == ACCEPTED
    unused = {"first": threading.Lock(), "second": threading.Lock()}

    def slowly_once(request):
        if not unused[request.fields["password"]].acquire(blocking=False):
            return Reply(200, "0")
        time.sleep(1.2)
        return Reply(200, "1")

    service.reply = slowly_once
    assert [site.login(("ann", password)) for password in unused] == [ACCEPTED, ACCEPTED]
    assert [request.fields["password"] for request in service.requests].count("second") == 1


def test_a_redirect_is_followed_within_its_origin_only(open_site, service):
    site = open_site(source(service), {"acl-mode": 0, "method": "get"})
    with contextlib.closing(Service()) as other:
        other.reply = lambda _: Reply(200, "1")
        for target, reason in [("/moved", ACCEPTED), (other.url("/moved"), UNAVAILABLE), ("/auth", UNAVAILABLE)]:
            moved = Reply(307, headers={"Location": target})
            service.reply = lambda request, moved=moved: Reply(200, "1") if request.path == "/moved" else moved
            assert site.login(("ann", "pw")) == reason, target
        assert other.requests == []
    assert not any(request.headers["Referer"] for request in service.requests)


@pytest.mark.parametrize("cached", [False, True])
def test_a_login_is_cached_only_if_asked_for(open_site, service, cached):
    site = open_site(source(service), {"cache": {"logins": cached}})
    assert site.login(("ann", "pw")) == ACCEPTED
    del service.passwords["ann"]
    assert site.login(("ann", "pw")) == (ACCEPTED if cached else BAD_LOGIN)
    assert site.login(("ann", "other")) == BAD_LOGIN


def test_a_failure_does_not_show_the_url_with_the_password(open_site, service):
    site = open_site(source(service, "?token=service-secret"), {"method": "get"})
    with killed(service):
        assert site.cause(("ann", "client-secret"))[0] == UNAVAILABLE
    site.broker.await_line("auth source fails")
    assert "-secret" not in "".join(site.broker.lines)


def test_https_with_an_own_authority_and_a_client_certificate(open_site):
    authority = certificates.authority()
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.ca)
    tls.load_cert_chain(authority.file("server.pem"), authority.file("server.key"))
    tls.verify_mode = ssl.CERT_REQUIRED
    files = {"tls-cert": "client.pem", "tls-key": "client.key", "tls-ca": "ca.pem"}
    good = {"tls-enable": True, **{key: str(authority.file(name)) for key, name in files.items()}}
    with contextlib.closing(Service(tls)) as service:
        service.passwords["ann"] = "pw"
        for change, reason in [
            ({}, ACCEPTED),
            ({"tls-enable": False}, UNAVAILABLE),
            ({"tls-ca": str(authority.file("another-ca.pem"))}, UNAVAILABLE),
        ]:
            # the system trusts the service's authority, which must not count beside tls-ca
            site = open_site(source(service), {**good, **change}, env={"SSL_CERT_FILE": str(authority.ca)})
            assert site.login(("ann", "pw")) == reason, change
