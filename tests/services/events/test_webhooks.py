# SPDX-License-Identifier: Apache-2.0
"""What a webhook sends, and what it does about a receiver that is away, slow or wrong."""

import base64
import collections
import contextlib
import email.utils
import itertools
import json
import ssl
import time

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from harness import V5
from harness.certificates import authority
from harness.http import Api
from harness.outputs.kafka_bridge import publish_numbered
from harness.outputs.presence import until
from harness.servers.receiver import ANSWER, SECRET, Receiver
from harness.sessions import leave
from harness.wire import UNSUBACK, properties, unsubscribe

PUBLISHES = ["message.publish"]
ALL = ["client.connected", "client.disconnected", "session.subscribed", "session.unsubscribed", *PUBLISHES]


def state(broker):
    return Api(broker).get("/api/v1/webhooks")[0]


def await_counter(broker, name, count):
    until(lambda: state(broker)["counters"][name] == count, f"{name} is {count}")


def numbers(events):
    """By client, the numbers of its messages in the order of their first arrival."""
    found = collections.defaultdict(list)
    for event in {event["id"]: event for event in events}.values():
        found[event["clientid"]].append(int(event["payload"].split()[0]))
    return found


@pytest.mark.parametrize("batch", [1, 50])
def test_every_kind_of_event_arrives_signed_and_in_order(start, client, receiver, tmp_path, batch):
    second = "whsec_" + base64.b64encode(bytes(range(24))).decode()
    (tmp_path / "secret").write_text(f"\ufeff{SECRET}\r\n# the next one\r\n{second}\r\n\r\n")
    keys = {"secret_file": str(tmp_path / "secret"), "headers": {"Authorization": "Bearer token"}}
    broker = start(receiver.webhook(events=ALL, topics=["alarms/#", "a,b"], batch=batch, **keys))
    name = "c1\r\nX-Injected: 1"
    device = client(broker, name, username="ann")
    device.subscribe("cmd/#", 2)
    device.publish("a", b"not selected", qos=1)
    block = properties(
        ("user_property", ("k", "1")), ("user_property", ("k", "2")), content_type="text/plain", correlation_data=b"\xff"
    )
    device.publish("alarms/1", "é".encode(), qos=2, retain=True, block=block)
    device.publish("a,b", b"\xff\x00")
    device.send(unsubscribe(V5, 9, "never", "cmd/#"))
    device.expect(UNSUBACK)
    leave(device)

    events = receiver.await_events(6)
    assert [event.pop("event") for event in events] == [ALL[at] for at in (0, 2, 4, 4, 3, 1)]
    for event in events:
        assert [event.pop(key) for key in ("node", "clientid", "username")] == ["n1", name, "ann"]
        assert abs(event.pop("timestamp") / 1000 - time.time()) < 60
    assert set(events[0]) == {"peername", "proto_ver", "keepalive", "clean_start", "expiry_interval", "connected_at", "sequence"}
    assert events[1] == events[4] == {"topic": "cmd/#", "qos": 2}
    assert events[2].pop("id") != events[3].pop("id")
    assert events[2].pop("pub_props") == {
        "Content-Type": "text/plain",
        "Correlation-Data-Base64": "/w==",
        "User-Property": {"k": "2"},
        "User-Property-Pairs": [{"key": "k", "value": "1"}, {"key": "k", "value": "2"}],
    }
    assert events[2] == {"topic": "alarms/1", "qos": 2, "retain": True, "payload": "é", "payload_encoding": "plain"}
    assert events[3] == {
        "topic": "a,b",
        "qos": 0,
        "retain": False,
        "payload": "/wA=",
        "payload_encoding": "base64",
        "pub_props": {},
    }
    assert set(events[5]) == {"peername", "disconnected_at", "sequence", "reason"}

    Api(broker).post("/api/v1/mqtt/message", {"topic_name": "alarms/2", "payload": "x"})
    assert receiver.await_events(7)[6]["clientid"] == "inline"
    assert Api(broker).post("/api/v1/webhooks/backend/test")["results"][0]["status"] == 200
    assert receiver.events[7]["event"] == "webhook.test"
    for request in receiver.requests:
        assert request.line == "POST /hook HTTP/1.1"
        assert (request.headers["authorization"], request.headers["content-type"]) == ("Bearer token", "application/json")
        assert "injected" not in str(request.headers).lower()
        for secret in (SECRET, second):
            assert isinstance(Webhook(secret).verify(request.body, request.headers), list) == (batch > 1)
        with pytest.raises(WebhookVerificationError):
            Webhook(SECRET).verify(request.body + b" ", request.headers)


@pytest.mark.parametrize(("batch", "seconds"), [(1, 0), (7, 0), pytest.param(1, 30, marks=pytest.mark.full)])
def test_a_receiver_that_is_down_fails_and_hangs_gets_everything_in_order_through_kills(start, client, absent, batch, seconds):
    webhook, end = absent.webhook(events=PUBLISHES, batch=batch, timeout=1), time.monotonic() + seconds

    def publish(numbered):
        broker = start(webhook, store="fjall")
        for number in range(10):
            publish_numbered(client(broker, f"c{number}"), "a", numbered)
        return broker

    def kill_once_it_fails(broker):
        until(lambda: state(broker)["state"] == "failing" and state(broker)["backlog_age_seconds"], "the webhook fails")
        broker.kill()

    broker = publish(range(20))
    until(lambda: time.monotonic() >= end, "the outage has lasted")
    kill_once_it_fails(broker)
    answers = iter([200] * 15)
    absent.answer = lambda _request: next(answers, 500)
    absent.open()
    kill_once_it_fails(publish(range(20, 40)))
    answers = itertools.chain([429, 200, 500, 200, None, 200] * 5, itertools.repeat(200))
    broker = publish(range(40, 60))
    until(lambda: sum(map(len, numbers(absent.events).values())) >= 600, "all events have come")
    assert numbers(absent.events) == {f"c{number}": list(range(60)) for number in range(10)}
    pairs = {(request.headers["webhook-id"], request.body) for request in absent.requests}
    assert len(dict(pairs)) == len({body for _, body in pairs}) == len(pairs) < len(absent.requests)
    assert broker.metric("corqtt_webhook_errors_total", webhook="backend", cause="timeout") >= 5
    broker.await_line("the webhook works again")


@pytest.mark.parametrize("is_date", [False, True])
def test_retry_after_holds_for_every_client(start, client, receiver, is_date):
    def busy(_request):
        receiver.answer = lambda _request: 200
        return 429, f"Retry-After: {email.utils.formatdate(time.time() + 2.5, usegmt=True) if is_date else 1}"

    receiver.answer, broker = busy, start(receiver.webhook())
    client(broker, "first")
    broker.await_line("a webhook fails", "status 429")
    client(broker, "second")
    receiver.await_events(2)
    assert receiver.requests[1].at - receiver.requests[0].at >= 1


@pytest.mark.parametrize(("batch", "status"), [(1, 400), (100, 413), (100, 422)])
def test_only_the_rejected_events_are_skipped(start, client, receiver, batch, status):
    receiver.answer = lambda request: status if {7, 30} & set(numbers(request.events)["c"]) else 200
    broker = start(receiver.webhook(events=PUBLISHES, batch=batch))
    publish_numbered(client(broker, "c"), "a", range(50))
    await_counter(broker, "sent", 48)
    assert numbers(receiver.events)["c"] == [number for number in range(50) if number not in (7, 30)]
    await_counter(broker, "rejected", 2)


def test_no_redirect_is_followed_and_no_secret_is_shown(start, client, receiver):
    receiver.answer = lambda _request: (307, f"Location: {receiver.url}/elsewhere")
    url = receiver.url.replace("//", "//user:hush1@") + "/hush2?key=hush3"
    broker = start(receiver.webhook(url=url, headers={"X-Key": "hush4"}))
    client(broker, "c")
    until(lambda: len(receiver.requests) > 2, "the request is repeated")
    assert {request.line for request in receiver.requests} == {"POST /hook/hush2?key=hush3 HTTP/1.1"}
    assert "redirects are not followed" in state(broker)["last_error"]
    api = Api(broker)
    shown = [api.get(f"/api/v1/{route}") for route in ("webhooks", "system", "mqtt/config")]
    shown.append(api.post("/api/v1/webhooks/backend/test"))
    receiver.close()
    shown.append(api.post("/api/v1/webhooks/backend/test"))
    assert "refused" in shown[-1]["results"][0]["error"]
    text = json.dumps(shown) + broker.metrics_page() + broker.log_tail()
    assert "hush" not in text
    assert ANSWER not in text
    api.request("POST", "/api/v1/webhooks/other/test").expect(404)


@pytest.mark.parametrize("disk_bytes", [0, 50_000])
def test_drop_oldest_keeps_the_newest_events_and_affects_no_other_webhook(start, client, receiver, absent, disk_bytes):
    absent.open().answer = lambda _request: None
    keys, buffer = {"events": PUBLISHES, "batch": 100}, {"disk-bytes": disk_bytes, "memory-bytes": 50_000, "full": "drop-oldest"}
    broker = start(absent.webhook(buffer=buffer, timeout=1, **keys), receiver.webhook(name="healthy", **keys))
    publisher = client(broker, "c")
    assert max(publish_numbered(publisher, "a", range(1), 100)) < 0x80
    # What waits when the exporter begins may be the backlog of a higher limit, and is kept.
    until(lambda: absent.requests, "the exporter runs")
    assert max(publish_numbered(publisher, "a", range(1, 3000), 100)) < 0x80
    assert numbers(receiver.await_events(3000))["c"] == list(range(3000))
    until(lambda: state(broker)["backlog_bytes"] <= 50_000, "the buffer is within its limit")
    absent.answer = lambda _request: 200
    until(lambda: state(broker)["backlog_bytes"] == 0, "the buffer is empty")
    dropped = state(broker)["counters"]["dropped_full"]
    assert 2500 < dropped < 2700
    assert numbers(absent.events)["c"] == list(range(dropped, 3000))


@pytest.mark.parametrize(("store", "limit"), [("redb", "disk-bytes"), ("memory", "memory-bytes")])
def test_by_default_each_publish_is_refused_or_delivered(start, client, absent, store, limit):
    broker = start(absent.webhook(events=PUBLISHES, topics=["a"], batch=100, buffer={limit: 50_000}), store=store)
    device = client(broker, "c")
    accepted = [number for number, reason in enumerate(publish_numbered(device, "a", range(1000), 100)) if reason != 0x97]
    assert 300 < len(accepted) < 500
    assert device.publish("other", qos=1).reason < 0x80
    assert state(broker)["counters"]["refused_full"] == 1000 - len(accepted)
    assert numbers(absent.open().await_events(len(accepted)))["c"] == accepted


def test_a_stop_keeps_the_backlog_and_needs_no_node_down(start, client, absent):
    broker = start(absent.webhook())
    device = client(broker, "c")
    broker.terminate()
    device.expect_refused(0x8B)
    device.close()
    broker.stop()
    client(start(absent.open().webhook()), "c")
    assert [event.get("reason") for event in absent.await_events(3)] == [None, "server_shutting_down", None]


def test_https_checks_the_receiver_and_shows_a_certificate(start, client, stack):
    file = authority().file
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority().ca)
    context.load_cert_chain(file("server.pem"), file("server.key"))
    context.verify_mode = ssl.CERT_REQUIRED
    receiver = stack.enter_context(contextlib.closing(Receiver(tls=context).open()))
    tls = {"ca-cert": str(authority().ca), "client-cert": str(file("client.pem")), "client-key": str(file("client.key"))}
    broker = start(receiver.webhook(tls=tls), receiver.webhook(name="wary", tls={**tls, "ca-cert": str(file("stranger.pem"))}))
    client(broker, "c")
    broker.await_line("webhook=wary", "tls.ca-cert")
    assert len(receiver.await_events(1)) == 1
