# SPDX-License-Identifier: Apache-2.0
"""A cluster begins to share its roles and common rules at the end of a rolling upgrade, if its files agree in them."""

import contextlib
from functools import partial

import pytest

from harness.auth.nodes import ROLES, USERS, Nodes
from harness.cluster import Cluster
from harness.releases.upgrade import await_new_level
from harness.waiting import await_fact, until

pytestmark = pytest.mark.full

TOPICS = ("plant/a", "plant/key", "office")
DEFINED = "roles:\n  pump: {plant/#: write, hall: read}\nacl: {plant/key: deny}\n"
VALVE = f"{ROLES}/valve"


@pytest.fixture
def nodes(previous, tmp_path):
    with contextlib.closing(Nodes(tmp_path, {"ann": "first"}, kind=partial(Cluster, program=previous, level="info"))) as nodes:
        yield nodes


def define(nodes, texts):
    for place, text in enumerate(texts):
        nodes.file(place).write_text(nodes.first_text + text)
        nodes.reload(place)
    nodes.api().post(USERS, {"username": "pump", "password": "pump", "allow": True, "roles": ["pump"]})


def topics(nodes):
    return [nodes.writable(place, "pump", "pump", TOPICS) for place in nodes.cluster.places]


def upgrade(nodes, expected):
    """Each node allows the `expected` topics throughout."""
    for place in range(3):
        nodes[place].stop()
        nodes.cluster.settings["program"] = None
        nodes.start_again(place)
        nodes.cluster.await_copies(place)
        assert topics(nodes) == expected
        if place < 2:
            for route, body in (VALVE, {}), (f"{USERS}/ann/changeover", {"password": "second", "seconds": 60}):
                assert nodes.api().request("PUT", route, body).expect(409)["error"] == "upgrade unfinished"
    await_new_level(nodes.cluster)


def test_equal_files_are_shared_by_themselves(nodes):
    define(nodes, [DEFINED, DEFINED, "acl: {plant/key: 0}\nroles:\n  pump:\n    acl: {hall: 1, plant/#: 2}\n"])
    upgrade(nodes, [["plant/a"]] * 3)
    await_fact(lambda: nodes.api().request("PUT", VALVE, {}).status == 200, "the roles are shared")
    nodes.join(nodes.first_text)
    assert topics(nodes) == [["plant/a"]] * 4


@pytest.mark.parametrize("remedy", ["choice", "edit"])
def test_files_that_differ_stay_in_force_until_the_operator_acts(nodes, remedy):
    define(nodes, [DEFINED, DEFINED, DEFINED.replace("plant/#", "office").replace("roles:\n", "roles:\n  valve:\n")])
    upgrade(nodes, before := [["plant/a"], ["plant/a"], ["office"]])
    status = until(lambda: nodes.ctl(0).run("status", status=None).stdout, lambda text: "roles share" in text, "status advises")
    assert "node3: it differs from node1, node2 in auth.conf-path.roles" in status
    assert nodes.api().request("PUT", VALVE, {}).expect(409)["error"] == "roles not shared"
    assert "on node1, node2" in nodes.api(2).request("PUT", f"{USERS}/ann", {"roles": ["valve"]}).expect(400)["detail"]
    assert topics(nodes) == before
    if remedy == "choice":
        nodes.ctl(2).run("roles", "share", "--yes")
        assert topics(nodes) == [["office"]] * 3
        assert "plant/#" in nodes.file(0).with_suffix(".yml.ignored").read_text()
    else:
        nodes.file(2).write_text(nodes.file(0).read_text())
        nodes.reload(2)
    await_fact(lambda: nodes.api().request("PUT", VALVE, {"publish_rate": 1}).status == 200, "the roles are shared")
    assert [nodes.api(place).get(ROLES)[-1]["publish_rate"] for place in range(3)] == [1] * 3


def test_an_old_password_that_a_file_keeps_works_at_every_node_throughout(nodes):
    def admitted(password):
        return [place for place in range(3) if nodes.admits(place, "ann", password)]

    for place in range(3):
        nodes[place].stop()
        nodes.cluster.settings["program"] = None
        nodes.start_again(place)
        if place == 0:
            nodes.passwd(0, "ann", "--keep-old=1h", password="second")
            nodes.reload(0)
            nodes.await_one(0, "ann", "second", admit=True)
            # all nodes have put the edit in force once they have a later change
            nodes.api().post(USERS, {"username": "bob", "password": "bob", "allow": True})
        assert (admitted("first"), admitted("second")) == ([0, 1, 2], list(range(place + 1)))
