# SPDX-License-Identifier: Apache-2.0
"""Users files in a cluster: the latest change wins, and no deleted user or old password comes back."""

import contextlib
import json

import pytest
import yaml

from harness.auth.deployment import NOT_AUTHORIZED, SOURCE
from harness.auth.nodes import USERS, Nodes
from harness.waiting import await_fact


@pytest.fixture
def nodes(tmp_path):
    with contextlib.closing(Nodes(tmp_path, {"ann": "first", "bob": "first"})) as nodes:
        yield nodes


def await_files(nodes):
    """Returns once the nodes have written the same users into their files."""

    def users(place):
        return {name: user for name, user in yaml.safe_load(nodes.file(place).read_text())["users"].items() if user}

    await_fact(lambda: users(0) == users(1) == users(2), "all files have the same users")


def test_edits_on_every_node_outlast_the_api_and_a_new_node(nodes):
    for name in ("gone", "rotated"):
        nodes.api().post(USERS, {"username": name, "password": "by-api", "allow": True})
    for place in range(3):
        nodes.passwd(place, "gone", "--delete")
        nodes.passwd(place, "rotated", password="by-hand")
        nodes.reload(place)
        nodes.await_all("gone", "by-api", admit=False)
    nodes.join(nodes.file(0).read_text())
    for place in range(4):
        logins = [("gone", "by-api"), ("rotated", "by-api"), ("rotated", "by-hand")]
        assert [nodes.admits(place, *login) for login in logins] == [False, False, True]


def test_an_edit_of_one_file_reaches_all_and_an_old_copy_brings_nothing_back(nodes):
    wire, _ = nodes.connect(2, "bob", "first", "device")
    nodes.passwd(1, "bob", "--delete")
    nodes.passwd(1, "ann", password="second")
    nodes.reload(1)
    with contextlib.closing(wire):
        wire.expect_refused(NOT_AUTHORIZED)
    nodes.await_all("ann", "second", admit=True)
    await_files(nodes)

    def assert_nothing_is_back(place):
        logins = [("bob", "first"), ("ann", "first"), ("ann", "second")]
        assert [nodes.admits(place, *login) for login in logins] == [False, False, True]

    nodes.file(0).write_text(nodes.first_text)
    nodes.reload(0)
    assert_nothing_is_back(0)
    nodes[0].await_line("an edit of the users file is ignored", "restore-users")
    nodes.join(nodes.first_text)
    for place in (3, 2, 1, 0):
        assert_nothing_is_back(place)

    await_files(nodes)
    nodes.file(0).write_text("restore-users: true\n" + nodes.first_text)
    nodes.reload(0)
    nodes.await_all("bob", "first", admit=True)


def test_a_stopped_node_brings_its_edits_and_takes_the_others(nodes):
    nodes.api().post(USERS, {"username": "carol", "password": "first", "allow": True})
    nodes[2].stop()
    nodes.passwd(2, "carol", "--delete")
    nodes.passwd(2, "bob", password="while-stopped")
    nodes.api().delete(f"{USERS}/bob")
    nodes.api().put(f"{USERS}/ann", {"password": "second"})
    nodes.start_again(2)
    logins = [("carol", "first"), ("bob", "while-stopped"), ("ann", "first"), ("ann", "second")]
    assert [nodes.admits(2, *login) for login in logins] == [False, False, False, True]
    nodes.await_all("carol", "first", admit=False)


def test_a_file_that_cannot_be_rewritten_is_overridden_and_its_edits_count(nodes):
    users = yaml.safe_load(nodes.first_text)["users"]
    nodes.file(2).write_text(json.dumps({"users": users}))
    nodes.reload(2)
    nodes.api().put(f"{USERS}/ann", {"password": "second"})
    nodes[2].await_line("WARN", "lacks changes from other nodes")
    nodes[2].stop()
    nodes.file(2).write_text(json.dumps({"users": {"ann": users["ann"] | {"acl": {"other": 3}}}}))
    nodes.start_again(2)
    nodes.await_all("bob", "first", admit=False)
    for place in range(3):
        assert [nodes.admits(place, "ann", password) for password in ("first", "second")] == [False, True]


def test_edits_in_quick_succession_all_count(nodes):
    for number in range(4):
        nodes.passwd(0, "carol", "--keep-password", "--acl=a=3")
        nodes.reload(0)
        nodes.passwd(0, "carol", "--delete")
        nodes.passwd(0, "ann", password=f"number-{number}")
        nodes.reload(0)
    nodes.await_all("ann", "number-3", admit=True)
    await_files(nodes)
    assert nodes.api(1).get(f"{USERS}/carol/acl") == []


def test_the_same_edits_in_quick_succession_on_all_nodes_all_count(nodes):
    users = yaml.safe_load(nodes.first_text)["users"]
    for number in range(30):
        users["ann"]["acl"] = {f"topic{number}": 3}
        marks = [nodes[place].log_mark() for place in range(3)]
        for place in range(3):
            nodes.file(place).write_text(yaml.safe_dump({"users": users}))
        for place in range(3):
            nodes[place].reload()
        for place in range(3):
            nodes[place].await_line(SOURCE, "read again", since=marks[place])
            decision = nodes.api(place).get("/api/v1/auth/check", username="ann", topic=f"topic{number}", action="publish")
            assert decision["allowed"], (number, place)


class NodesWithOneFile(Nodes):
    """As in configs/docker/compose.yml."""

    def file(self, _place):
        return super().file(0)


@pytest.mark.full
def test_nodes_that_share_one_file_take_changes_without_a_warning(tmp_path):
    with contextlib.closing(NodesWithOneFile(tmp_path, {"ann": "first"})) as nodes:
        for place, name in enumerate(("bob", "carol", "dave")):
            nodes.api(place).post(USERS, {"username": name, "password": "first", "allow": True})
            nodes.api(place).post(f"{USERS}/{name}/acl", {"topic": "#", "access": 3})
            assert nodes.admits((place + 1) % 3, name, "first")
        nodes.api().delete(f"{USERS}/bob")
        assert list(yaml.safe_load(nodes.file(0).read_text())["users"]) == ["ann", "carol", "dave"]
        for place in range(3):
            # the reload's line comes behind any warning
            nodes.reload(place)
            assert [line for line in list(nodes[place].lines) if "WARN" in line and "users" in line] == []


@pytest.mark.full
def test_ten_thousand_new_users_reach_all_nodes(nodes):
    users = yaml.safe_load(nodes.first_text)["users"]
    nodes.file(0).write_text(yaml.safe_dump({"users": users | {f"device{number}": dict(users["ann"]) for number in range(10_000)}}))
    nodes.reload(0)
    await_fact(lambda: all(nodes.file(place).read_text().count("device") == 10_000 for place in (1, 2)), "all are written", 120)
    nodes.await_all("device9999", "first", admit=True)
