# SPDX-License-Identifier: Apache-2.0
"""The diagnosis names the cause when a subscriber that looks well misses messages."""

import contextlib

import pytest

from harness import V5, V311, wire
from harness.http import Api
from harness.sessions import leave
from harness.waiting import until


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:

        def subscriber(broker, name, topic_filter="t", version=V5, **settings):
            made = stack.enter_context(contextlib.closing(wire.opened(broker, version, name, **settings)[0]))
            made.subscribe(topic_filter, 1)
            return made

        yield subscriber


def causes(broker, name):
    found = Api(broker).get("/api/v1/client", id=name)["findings"]
    return {each["cause"]: each["text"] for each in found if each["severity"] != "info"}


@pytest.mark.parametrize(
    ("version", "settings", "step"),
    [(V311, {}, "Clean Session"), (V5, {}, "Clean Start"), (V5, {"clean": False}, "set a Session Expiry Interval")],
)
def test_a_session_that_did_not_outlive_its_connection(spawn, connect, version, settings, step):
    broker = spawn()
    for visit in range(2):
        client = connect(broker, "c", version=version, **settings)
        Api(broker).post("/api/v1/mqtt/message", {"topic_name": "t"})
        client.expect_message()
        found = causes(broker, "c")
        assert list(found) == ["session-not-kept" if visit else "none"]
        leave(client)
    assert step in found["session-not-kept"]


def test_a_member_that_sticky_starves(spawn, connect):
    broker = spawn(conf="mqtt: {shared: {strategy: sticky}}")
    first = connect(broker, "first", "$share/g/t")
    for _ in range(2):
        Api(broker).post("/api/v1/mqtt/message", {"topic_name": "t"})
        first.expect_message()
        connect(broker, "second", "$share/g/t", **wire.persistent(V5))
    found = causes(broker, "second")
    assert "sticky gives all messages to one member" in found["group-strategy"]
    assert "nothing-matched" not in found


def test_a_command_topic_on_which_nothing_has_come_is_no_warning(spawn, connect):
    broker = spawn()
    connect(broker, "backend", "devices/+/state").publish("devices/a4df12/command", qos=1)
    connect(broker, "pump", "devices/a4cf12/command").publish("devices/a4cf12/state", qos=1)
    assert list(causes(broker, "pump")) == ["none"]
    assert Api(broker).get("/api/v1/causes")["items"] == []


def test_a_filter_in_another_syntax_is_mistyped_and_one_of_sparkplug_is_not(spawn, connect):
    broker = spawn()
    hints = {
        "devices/*": "not *",
        "devices/+": "one level",
        "t/a,devices/s1/temp": "comma",
        "$queue/devices/#": "$share/GROUP/",
        "$shared/g/devices/#": "$share/GROUP/",
    }
    healthy = ["spBv1.0/g/DDATA/#", "spBv1.0/g/NCMD/n", "devices/s1/command/+"]
    names = {topic_filter: f"c{number}" for number, topic_filter in enumerate([*hints, *healthy])}
    for topic_filter, name in names.items():
        connect(broker, name, topic_filter)
    publisher = connect(broker, "publisher", "quiet")
    for topic in ("devices/s1/temp", "spBv1.0/g/NDATA/n", "spBv1.0/g/DCMD/n", "devices/s1/command/7/reply"):
        publisher.publish(topic, qos=1)
    for topic_filter, hint in hints.items():
        assert hint in causes(broker, names[topic_filter])["mistyped-filter"]
    assert [note["count"] for note in Api(broker).get("/api/v1/causes")["items"]] == [len(hints)]


def test_messages_that_have_expired(spawn, connect):
    broker = spawn()
    leave(connect(broker, "c", **wire.persistent(V5)))
    sent = Api(broker).get("/api/v1/mqtt/stat/overall")["time"]
    Api(broker).post("/api/v1/mqtt/message", {"topic_name": "t", "qos": 1, "properties": {"message_expiry": 1}})
    until(lambda: Api(broker).get("/api/v1/mqtt/stat/overall")["time"], lambda now: now > sent + 2, "it has expired")
    connect(broker, "c", **wire.persistent(V5))
    found = causes(broker, "c")
    assert (list(found), "Message Expiry Interval" in found["dropped"]) == (["dropped"], True)
