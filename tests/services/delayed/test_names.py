# SPDX-License-Identifier: Apache-2.0
"""A delayed message is rewritten, and gets its publisher's names, by its real topic and only when it arrives."""

import pytest
import yaml

from harness.auth.publisher_names import CLIENT_ID, FORGED, OF_ANN, OWN, NamedUsers, forged, names
from harness.broker import ExitedAtStart
from harness.servers.redis import store_flags
from harness.traffic.delayed import ROUTE
from harness.transport import listener

OLD = 1
REWRITE = [{"client": "old/+id", "broker": "meters/+id"}]


@pytest.fixture
def users(tmp_path):
    with NamedUsers(tmp_path) as made:
        yield made


@pytest.fixture
def start(spawn, users, tmp_path):
    def start_node(*filters, rewrite=REWRITE):
        conf = yaml.safe_dump(users.settings | {"mqtt": {"publisher-names": list(filters)}})
        listeners = [("tcp", listener("tcp")), ("tcp", listener("tcp") | {"rewrite": rewrite})]
        return spawn(conf=conf, listeners=listeners, arguments=store_flags("fjall", tmp_path / "store"))

    return start_node


def test_a_delay_forges_no_name(users, start):
    node = start("meters/#")
    reader, ann = users.reader(node), users.client(node, "meter-1", "ann", OLD)
    for topic in ("$delayed/0/old/1", "", "$delayed/0/other"):
        assert ann.publish(topic, qos=1, block=forged(topic_alias=1)).reason == 0
    found = [(message.topic, names(message)) for message in (reader.expect_message() for _ in range(3))]
    assert found == [("meters/1", OWN + OF_ANN)] * 2 + [("other", FORGED)]
    users.api(node).post("/api/v1/mqtt/message", {"topic_name": "$delayed/0/meters/1", "properties": {"user": FORGED}})
    assert names(reader.expect_message()) == [*OWN, (CLIENT_ID, "$bridge:$api")]


def test_the_messages_of_one_user_are_cancelled(users, start):
    node = start("meters/#")
    for name in ("ann", "bob"):
        assert users.client(node, name, name).publish("$delayed/3600/meters/1", qos=1).reason == 0
    api = users.api(node)
    assert "leave out $delayed/" in api.request("GET", ROUTE, filter="$delayed/#").expect(400)["detail"]
    assert api.delete(ROUTE, user="ann")["cancelled"] == 1
    assert [row["username"] for row in api.get(ROUTE)["items"]] == ["bob"]


def test_a_check_of_the_rules_judges_the_real_topic(users, start):
    api, question = users.api(start("meters/#")), {"username": "ann", "action": "publish"}
    answers = [api.get("/api/v1/auth/check", topic=topic, **question) for topic in ("meters/1", "$delayed/5/meters/1")]
    assert answers[0]["allowed"] and answers[0] == answers[1]


@pytest.mark.parametrize("listed", ["true", "meters/*", "meters/%u/#"])
def test_a_filter_that_would_name_nobody_is_refused(start, listed):
    with pytest.raises(ExitedAtStart, match="takes topic filters with"):
        start(listed)


@pytest.mark.full
def test_the_names_and_the_topic_are_those_of_its_arrival(users, start):
    node = start("meters/#")
    assert users.client(node, "meter-1", "ann", OLD).publish("$delayed/5/old/1", qos=1, retain=True, block=forged()).reason == 0
    node.kill()
    node = start("#", rewrite=[{"client": "meters/+id", "broker": "new/+id"}])
    users.client(node, "meter-1", "bob")
    message = users.reader(node).expect_message()
    assert (message.topic, names(message)) == ("meters/1", OWN + OF_ANN)
