# SPDX-License-Identifier: Apache-2.0
"""Receivers that people have: with a wrong secret, a bug at one client, a proxy before them, or gone."""

import contextlib
import gzip
import json
from pathlib import Path

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from harness import V5
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.unruly import Remote
from harness.http import Api
from harness.login import first_login
from harness.outputs.kafka_bridge import publish_numbered
from harness.outputs.presence import until
from harness.problems import LETTERS, await_green, await_problem, letters
from harness.servers.proxy import Proxy
from harness.servers.receiver import LATE, SECRET
from harness.wire import publish
from services.events.test_webhooks import ALL, PUBLISHES, await_counter, numbers, state

FORMAT_1 = Path(__file__).parent / "lists-format-1"
WRONG_SECRET = SECRET[:10] + "AAAA" + SECRET[14:]


def verify(request):
    try:
        Webhook(SECRET).verify(request.body, request.headers)
    except WebhookVerificationError:
        return 400
    return 200


def fails_for(client_id, status):
    return lambda request: status if any(event["clientid"] == client_id for event in request.events) else 200


@pytest.mark.parametrize("batch", [50, pytest.param(1, marks=pytest.mark.full)])
def test_a_wrong_secret_loses_nothing(start, client, receiver, tmp_path, batch):
    receiver.answer, secret = verify, tmp_path / "secret"
    secret.write_text(WRONG_SECRET)
    broker = start(receiver.webhook(events=PUBLISHES, batch=batch, secret_file=str(secret)))
    for name in "abcd":
        publish_numbered(client(broker, name), "t", range(50))
    await_counter(broker, "rejected", 200)
    await_problem(broker, "the webhook backend has dead letters")
    secret.write_text(SECRET)
    broker.reload()
    received = numbers(receiver.await_events(200))
    assert {name: sorted(each) for name, each in received.items()} == {name: list(range(50)) for name in "abcd"}
    await_green(broker)


@pytest.mark.parametrize("batch", [pytest.param(1, marks=pytest.mark.full), 50])
def test_only_the_client_whose_events_fail_waits_also_through_a_kill(start, client, receiver, batch):
    receiver.answer, webhook = fails_for("bad", 500), receiver.webhook(events=PUBLISHES, batch=batch)
    broker = start(webhook, store="fjall")
    for name in ("bad", "good", "bad", "good"):
        done = len(numbers(receiver.events)["good"])
        publish_numbered(client(broker, name), "t", range(done, done + 200), 500)
        until(lambda name=name, done=done: name == "bad" or len(numbers(receiver.events)["good"]) == done + 200, "others go on")
    until(lambda: state(broker)["waiting_clients"] == 1, "the failing client waits apart")
    await_problem(broker, "the webhook backend fails", "status 500")
    broker.kill()
    receiver.answer = lambda _request: 200
    broker = start(webhook, store="fjall")
    until(lambda: len(numbers(receiver.events)["bad"]) == 400, "its events arrive")
    assert numbers(receiver.events) == {name: list(range(400)) for name in ("bad", "good")}
    await_green(broker)


def test_a_rejected_event_is_a_dead_letter_that_can_be_sent_again(start, client, receiver):
    receiver.answer = fails_for("bad", 422)
    broker = start(receiver.webhook(events=PUBLISHES))
    publish_numbered(client(broker, "bad"), "t", range(1))
    await_counter(broker, "rejected", 1)
    admin = first_login(broker)
    (letter,) = letters(admin, "webhook/backend")
    assert (letter["client_id"], "status 422" in letter["reason"]) == ("bad", True)
    # a command pauses the broker's own retries
    assert admin.post(f"{LETTERS}/resend", source="webhook/backend")["failed"] == 1
    receiver.answer = lambda _request: 200
    assert admin.post(f"{LETTERS}/resend", source="webhook/backend")["sent"] == 1
    assert receiver.events[-1] == json.loads(letter["bytes"])
    assert receiver.requests[-1].headers["webhook-id"] == receiver.requests[0].headers["webhook-id"]
    await_green(broker)


@pytest.mark.parametrize("store", ["memory", "redb"])
def test_the_files_of_format_1_open(start, receiver, tmp_path, store):
    for name in ("dead-letters.redb", "webhooks/backend/waiting.redb"):
        path = tmp_path / "data" / "events" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(gzip.decompress((FORMAT_1 / f"{path.name}.gz").read_bytes()))
    admin = first_login(start(receiver.webhook(events=PUBLISHES), store=store))
    assert numbers(receiver.await_events(3)) == {"waits": [0, 1, 2]}
    assert [(of["client_id"], json.loads(of["bytes"])["topic"]) for of in letters(admin, "webhook/backend")] == [("bad", "t")]
    assert [(of["topic"], of["reason"], of["bytes"]) for of in letters(admin, "bridge/hub")] == [("big", "too-large", bytes(200))]


def test_a_bridge_causes_no_event_for_its_state_or_its_subscriptions(start, receiver, stack):
    remote = stack.enter_context(contextlib.closing(Remote()))
    broker = start(receiver.webhook(events=ALL), more={"mqtt": {"bridges": [bridge(remote.bridge_port, rule("t", "both"))]}})
    report(broker)
    remote.publish("t", b"from the remote", 1)
    until(lambda: any(event["event"] == "message.publish" for event in receiver.events), "the message's event has come")
    assert [event["topic"] for event in receiver.events if "topic" in event] == ["t"]


def test_a_proxy_carries_the_requests(start, client, receiver, stack, tmp_path):
    proxy = stack.enter_context(contextlib.closing(Proxy(tmp_path, 443, "ann:hush")))
    broker = start(receiver.webhook(proxy=f"http://ann:hush@{proxy.address}"))
    client(broker, "c")
    receiver.await_events(1)
    assert "tinyproxy" in receiver.requests[0].headers["via"]
    assert "hush" not in broker.log_tail() + json.dumps(Api(broker).get("/api/v1/mqtt/config"))


def test_410_pauses_the_webhook_until_a_test_succeeds(start, client, receiver):
    receiver.answer = lambda _request: 410
    broker = start(receiver.webhook())
    client(broker, "first")
    await_problem(broker, "the webhook backend is paused", "410")
    receiver.answer = lambda _request: 200
    client(broker, "second")
    until(lambda: state(broker)["backlog_age_seconds"] >= 1, "the events have waited")
    assert (len(receiver.requests), state(broker)["paused"]) == (1, True)
    Api(broker).post("/api/v1/webhooks/backend/test")
    assert sorted(event["clientid"] for event in receiver.await_events(3)) == ["", "first", "second"]
    await_green(broker)


@pytest.mark.full
def test_many_failing_clients_with_a_long_backlog_hold_up_no_other(start, client, receiver):
    receiver.answer = lambda request: 200 if request.events[0]["clientid"] == "good" else 500
    broker = start(receiver.webhook(events=PUBLISHES))
    for number in range(20):
        publish_numbered(client(broker, f"bad{number}"), "t", range(10), 30_000)
    publish_numbered(client(broker, "good"), "t", range(5))
    until(lambda: len(receiver.events) == 5, "the good client's events arrive")


@pytest.mark.full
def test_a_large_rejected_event_of_a_waiting_client_is_set_aside(start, client, receiver):
    receiver.answer = lambda _request: 503
    broker = start(receiver.webhook(events=PUBLISHES))
    device = client(broker, "c")
    publish_numbered(device, "t", range(1), 300_000)
    publish_numbered(device, "t", range(1, 501), 10_000)
    until(lambda: state(broker)["waiting_clients"] == 1, "the client waits apart")
    receiver.answer = lambda request: 413 if len(request.body) > 100_000 else 200
    until(lambda: len(receiver.events) == 500, "the others arrive")
    assert broker.metric("corqtt_dead_letters") == 1


def test_a_retry_after_is_a_problem_although_another_request_succeeds(start, client, receiver):
    asked = []

    def answer(request):
        asked.append(request)
        return LATE if request.events[0]["clientid"] == "late" else (429, "Retry-After: 3600")

    receiver.answer = answer
    broker = start(receiver.webhook(events=PUBLISHES, batch=1))
    late, busy = (client(broker, name) for name in ("late", "busy"))
    # after the 429 no further request would begin
    late.send(publish(V5, "t"))
    until(lambda: asked, "the first request is under way")
    busy.send(publish(V5, "t"))
    await_problem(broker, "status 429")
    await_counter(broker, "sent", 1)
    await_problem(broker, "status 429")
