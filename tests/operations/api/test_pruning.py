# SPDX-License-Identifier: Apache-2.0
"""Since when clients are offline, and ending their sessions and deleting retained messages in bulk, on one broker."""

import contextlib
import os
import pty
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from harness import DEADLINE, V5, V311
from harness.backup import Operator, url
from harness.bridges.brokers import bridge, rule
from harness.ctl import Ctl
from harness.http import MQTT, Api
from harness.login import bearer, dashboard_command
from harness.pruning import RETAINED, SESSIONS, client_ids, confirm, prune, topics
from harness.servers.redis import store_flags
from harness.sessions import leave
from harness.tenants import TENANTS, door, listeners, put, received
from harness.traffic.churn import PACKETS_AT_ONCE, publish_all
from harness.waiting import until
from harness.wire import opened, persistent, properties, will_of

WITH_WILL = 0x04


@pytest.fixture
def node(spawn):
    return spawn(shards=2)


def abandon(node, client_id, *filters, version=V311):
    """Leaves a session behind. By default it never expires."""
    wire, _ = opened(node, version, client_id, **persistent(version))
    for topic_filter in filters:
        wire.subscribe(topic_filter, 1)
    leave(wire)


def retain(node, *names, payload=b"old"):
    wire, _ = opened(node)
    for first in range(0, len(names), PACKETS_AT_ONCE):
        publish_all(wire, names[first : first + PACKETS_AT_ONCE], payload, retain=True)
    leave(wire)


def offline_since(api, client_id):
    return datetime.fromisoformat(api.get(f"{MQTT}/clients/{client_id}")["offline_since"])


def await_next_millisecond(api, client_id):
    """Whatever follows is later than a client's departure, also by rounded times."""
    until(lambda: client_ids(api, offline_for="5ms"), lambda ids: client_id in ids, f"{client_id} has been away")


def test_lists_show_since_when_a_client_is_offline_and_sort_and_filter_by_that(node, tmp_path):
    api, began = Api(node), datetime.now(UTC)
    online, _ = opened(node, V5, "online")
    for name, version in (("c", V311), ("a", V5), ("b", V311)):
        abandon(node, name, version=version)
        await_next_millisecond(api, name)
    slack = timedelta(seconds=1)
    assert began - slack < offline_since(api, "c") < offline_since(api, "a") < datetime.now(UTC) + slack
    assert api.get(f"{MQTT}/clients/online")["offline_since"] is None
    assert client_ids(api, sort="offline") == ["c", "a", "b", "online"]
    assert sorted(client_ids(api, offline_for="0")) == ["a", "b", "c"]
    assert client_ids(api, offline_for="1h") == []
    assert "offline_for must be" in api.request("GET", f"{MQTT}/clients", offline_for="long").expect(400)["detail"]
    heading, *rows = Ctl(tmp_path, url(node)).table("clients", "--sort=offline", "--offline-for=1ms")
    assert (heading[-1], [row[0] for row in rows]) == ("OFFLINE SINCE", ["c", "a", "b"])
    online.expect_alive()


def test_the_time_outlasts_a_restart(spawn, tmp_path):
    store = store_flags("redb", tmp_path / "store")
    first = spawn(arguments=store)
    abandon(first, "old")
    before = offline_since(Api(first), "old")
    until(lambda: client_ids(Api(first), offline_for="600ms"), bool, "the session is older than any rounding")
    first.stop()
    api = Api(spawn(arguments=store))
    assert offline_since(api, "old") == before
    assert api.get(f"{MQTT}/clients/old")["connected_at"] == ""
    assert prune(api, SESSIONS, offline_for="600ms")["deleted"] == 1


def test_a_preview_counts_and_deletes_nothing_and_the_deletion_ends_just_those(node):
    api, names = Api(node), [f"boot-{number:03}" for number in range(30)]
    for name in [*names, "reboot-1"]:
        abandon(node, name, "news")
    connected, _ = opened(node, V311, "boot-connected", clean=False)
    connected.publish("news", b"1", qos=1)
    await_next_millisecond(api, "reboot-1")
    assert api.get(SESSIONS, match="boot-*", offline_for="1h")["count"] == 0
    preview = api.get(SESSIONS, match="boot-*")
    assert (preview["count"], preview["messages"], len(preview["examples"]), preview["problems"]) == (30, 30, 10, [])
    assert len(client_ids(api)) == 32
    assert confirm(api, SESSIONS, preview, match="boot-*")["deleted"] == 30
    assert sorted(client_ids(api)) == ["boot-connected", "reboot-1"]
    assert not opened(node, V311, names[0], clean=False)[1].resumed
    connected.expect_alive()


def test_a_client_that_has_returned_since_the_preview_keeps_its_session(node):
    api = Api(node)
    for name in ("back", "back-and-away", "gone"):
        abandon(node, name)
    await_next_millisecond(api, "gone")
    preview = api.get(SESSIONS, match="*")
    as_of = datetime.fromisoformat(preview["as_of"])
    until(lambda: datetime.now(UTC), lambda now: now > as_of + timedelta(milliseconds=5), "the preview is past")
    back, _ = opened(node, V311, "back", clean=False)
    abandon(node, "back-and-away")
    abandon(node, "new")
    assert (preview["count"], confirm(api, SESSIONS, preview, match="*")["deleted"]) == (3, 1)
    assert sorted(client_ids(api)) == ["back", "back-and-away", "new"]
    back.expect_alive()


def test_the_session_of_a_bridge_is_left_alone(spawn, tmp_path):
    store = store_flags("redb", tmp_path / "store")
    remote = spawn()
    first = spawn(arguments=store, conf=yaml.safe_dump({"mqtt": {"bridges": [bridge(remote.port, rule("up/#"))]}}))
    until(lambda: Api(first).get("/api/v1/bridges")[0]["state"], "connected".__eq__, "the bridge is connected")
    remote.stop()
    # a removed bridge's session stays only with a queue
    opened(first)[0].publish("up/a", b"waits", qos=1)
    first.stop()
    api = Api(spawn(arguments=store))
    (session,) = until(lambda: client_ids(api, search="$bridge:", offline_for="5ms"), bool, "the bridge's session is offline")
    assert prune(api, SESSIONS, match="*")["deleted"] == 0
    assert client_ids(api, search="$bridge:") == [session]


def test_a_delayed_will_is_announced_and_published(node):
    api, (watcher, _) = Api(node), opened(node)
    watcher.subscribe("state")
    will = will_of(V5, "state", b"gone", properties(will_delay=500))
    leave(opened(node, V5, "device", will=will, **persistent(V5))[0], WITH_WILL)
    await_next_millisecond(api, "device")
    preview = api.get(SESSIONS, match="device")
    assert preview["wills"] == 1
    confirm(api, SESSIONS, preview, match="device")
    assert watcher.expect_message().payload == b"gone"


def test_the_preview_names_the_groups_whose_backlog_goes(spawn, tmp_path):
    node = spawn(shards=2, conf=yaml.safe_dump({"mqtt": {"shared": {"declared": [{"group": "declared", "filter": "jobs"}]}}}))
    api = Api(node)
    abandon(node, "old-1", "$share/lost/jobs", "$share/kept/jobs", "$share/declared/jobs", "$share/empty/other")
    abandon(node, "old-2", "$share/lost/jobs")
    abandon(node, "stays", "$share/kept/jobs")
    publish_all(opened(node)[0], ["jobs"] * 3, b"job")
    await_next_millisecond(api, "stays")
    assert api.get(SESSIONS, match="old-1")["groups"] == []
    assert api.get(SESSIONS, match="old-*")["groups"] == [{"group": "lost", "filter": "jobs", "backlog": 3}]
    done = Ctl(tmp_path, url(node)).run("sessions", "prune", "--match=old-*", "--yes")
    assert "$share/lost/jobs loses its last member, and its backlog of 3 messages unless another joins" in done.stderr
    node.await_line("has no member")
    publish_all(opened(node)[0], ["jobs"], b"job")
    until(
        lambda: {each["group"]: each["backlog"] for each in api.get("/api/v1/groups")},
        {"lost": 3, "kept": 4, "declared": 4}.__eq__,
        "only the named group takes no more",
    )


def test_retained_messages_go_unnoticed_except_those_published_since_the_preview(node):
    api, names = Api(node), [f"old/{number:04}" for number in range(1500)]
    retain(node, *names, "older", "$app/old")
    subscriber, _ = opened(node)
    subscriber.subscribe("old/0002")
    subscriber.expect_message()
    preview = api.get(RETAINED, filter="old/#")
    assert (preview["count"], preview["examples"]) == (1500, names[:10])
    retain(node, "old/0001", "old/new", payload=b"new")
    assert confirm(api, RETAINED, preview, filter="old/#")["deleted"] == 1499
    assert topics(api) == ["$app/old", "old/0001", "old/new", "older"]
    assert received(subscriber) == []
    assert prune(api, RETAINED, filter="#")["deleted"] == 3
    assert prune(api, RETAINED, filter="$app/+")["deleted"] == 1


def test_ctl_wants_a_unit_for_the_age_and_an_option_for_the_tenant(broker, tmp_path):
    ctl = Ctl(tmp_path, url(broker))
    assert "with a unit" in ctl.run("sessions", "prune", "--offline-for=7", status=2).stderr
    assert "--tenant NAME" in ctl.run("retained", "--prune=$tenants/acme/#").stderr


def test_a_time_in_the_future_does_not_block_later_messages(node):
    retain(node, "state")
    assert Api(node).delete(RETAINED, filter="state", as_of="2100-01-01T00:00:00Z")["deleted"] == 1
    retain(node, "state")
    assert topics(Api(node)) == ["state"]


def test_a_pruning_stays_within_its_tenant_or_outside_all(spawn):
    node = spawn(listeners=listeners())
    api, scopes = Api(node), {tenant: {"tenant": tenant} if tenant else {} for tenant in TENANTS}
    for tenant in TENANTS:
        if tenant:
            put(node, tenant)
        retain(door(node, tenant), "state", "$state")
        abandon(door(node, tenant), "device")
        until(lambda tenant=tenant: client_ids(api, offline_for="5ms", **scopes[tenant]), bool, "the device is away")
    for done, tenant in enumerate(TENANTS, 1):
        assert api.get(RETAINED, filter="#", **scopes[tenant])["examples"] == ["state"]
        assert prune(api, RETAINED, filter="#", **scopes[tenant])["deleted"] == 1
        assert prune(api, SESSIONS, match="*", **scopes[tenant])["deleted"] == 1
        left = [(topics(api, **scope), client_ids(api, **scope)) for scope in scopes.values()]
        assert left == [(["$state"], [])] * done + [(["$state", "state"], ["device"])] * (len(TENANTS) - done)


@pytest.mark.parametrize(
    ("route", "query", "detail"),
    [
        (SESSIONS, {}, "give offline_for, match or both"),
        (SESSIONS, {"match": ""}, "match must be"),
        (SESSIONS, {"match": "a\\"}, "match must be"),
        (SESSIONS, {"match": "none", "offline_for": ""}, "offline_for must be"),
        (SESSIONS, {"match": "none", "offline-for": "7d"}, "offline-for"),
        (SESSIONS, {"match": "none", "as_of": "now"}, "as_of must be"),
        (RETAINED, {}, "filter"),
        (RETAINED, {"filter": "a/#/b"}, "not valid"),
        (RETAINED, {"filter": "$+/#"}, "not valid"),
        (RETAINED, {"filter": "$SYS/#"}, "$SYS"),
        (RETAINED, {"filter": "$share/g/a"}, "shared"),
    ],
)
def test_a_wrong_selection_is_refused(api, route, query, detail):
    for method in ("GET", "DELETE"):
        assert detail in api.request(method, route, **{"as_of": "2020-01-01T00:00:00Z"} | query).expect(400)["detail"]


def test_a_deletion_needs_a_preview_and_an_admin_and_is_logged(spawn, tmp_path):
    operator = Operator(tmp_path)
    viewer_token = dashboard_command("token", tmp_path / "tokens", "watcher", "--role=viewer")
    node = spawn(conf=yaml.safe_dump(operator.settings))
    admin, viewer = bearer(node, operator.token), bearer(node, viewer_token)
    retain(node, "state")
    abandon(node, "device")
    await_next_millisecond(admin, "device")
    for route, selection, line in (
        (SESSIONS, {"match": "dev*"}, ("pruned offline sessions", "dev*", "sessions=1")),
        (RETAINED, {"filter": "state"}, ("pruned retained messages", "filter=state", "messages=1")),
    ):
        preview = viewer.get(route, **selection)
        viewer.request("DELETE", route, as_of=preview["as_of"], **selection).expect(403)
        assert "preview" in admin.request("DELETE", route, **selection).expect(400)["detail"]
        assert confirm(admin, route, preview, **selection)["deleted"] == 1
        node.await_line(*line, "backup")


@pytest.mark.full
def test_a_deletion_whose_caller_hangs_up_is_logged_and_can_be_repeated(node):
    api, count = Api(node), 20_000
    retain(node, *(f"old/{number}" for number in range(count)))
    preview = api.get(RETAINED, filter="#")
    with contextlib.closing(api.connect()) as connection:
        connection.request("DELETE", f"{RETAINED}?filter=%23&as_of={preview['as_of']}")
        until(lambda: api.get(RETAINED, filter="#")["count"], lambda left: left < count, "the deletion has begun")
    node.await_line("pruned retained messages")
    (line,) = (line for line in list(node.lines) if "pruned retained messages" in line)
    assert f"messages={count - confirm(api, RETAINED, preview, filter='#')['deleted']}" in line
    assert topics(api) == []


@pytest.mark.parametrize(
    ("words", "question", "result"),
    [
        (["sessions", "prune", "--offline-for=1ms"], "this ends 1 offline session with", "ended 1 offline session"),
        (["retained", "--prune=#"], "this deletes 1 retained message of", "deleted 1 retained message"),
    ],
)
def test_ctl_shows_asks_and_deletes(node, tmp_path, words, question, result):
    ctl = Ctl(tmp_path, url(node))
    retain(node, "device")
    abandon(node, "device")
    await_next_millisecond(Api(node), "device")

    def at_terminal(answer):
        keyboard, terminal = pty.openpty()
        with open(keyboard, "wb", buffering=0), open(terminal, "rb") as stdin:
            os.write(keyboard, answer)
            command = [*ctl.command, *words]
            return subprocess.run(command, stdin=stdin, env=ctl.env, capture_output=True, text=True, timeout=DEADLINE, check=False)

    in_script = ctl.run(*words, stdin="y\n", status=6)
    assert "device" in in_script.stdout
    assert question in in_script.stderr
    assert at_terminal(b"n\n").returncode == 6
    assert ctl.json(*words, status=6)["count"] == 1
    assert at_terminal(b"y\n").stdout.splitlines()[-1] == result
    assert ctl.json(*words) == {"deleted": 0, "missing_nodes": [], "problems": []}
    ctl.run("sessions", "prune", "--yes", status=2)
