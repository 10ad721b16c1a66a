# SPDX-License-Identifier: Apache-2.0
"""A node is taken out of the cluster when it is dead, or goes by itself."""

import shutil

import pytest

from harness import V5, Deadline, unique
from harness.backup import url
from harness.cluster import Cluster, get, place_of
from harness.ctl import Ctl
from harness.faults.losses import destroy
from harness.faults.nodes import leader, stopped
from harness.http import Api
from harness.sessions import HASTY, await_adoption, await_held, resumed, sleeper
from harness.waiting import until
from harness.wire import opened, persistent, will_of


def remove(node, name, *, force=False):
    return get(node, f"/api/v1/node/{name}" + ("?force=true" if force else ""), method="DELETE")


def states(node):
    return {each["name"]: each["state"] for each in get(node, "/cluster/ms")[1]}


def await_states(node, wanted):
    deadline = Deadline(f"members that are {wanted}")
    while states(node) != wanted:
        deadline.pause()


@pytest.mark.parametrize("leave, left", [("leave", {}), ("drain", {"node3": "dead"}), ("now", {"node3": "dead"})])
def test_a_node_takes_leave_as_it_was_told_to(tmp_path, leave, left):
    # the others agree without it
    cluster = Cluster(2, directory=tmp_path, mqtt={"limits": {"drain-timeout": "1s"}})
    first, _ = cluster.nodes
    last = cluster.spawn(2, env={"CORQTT_LEAVE": leave}, mqtt={})
    stay = {"node1": "alive", "node2": "alive"}
    await_states(first, stay | {"node3": "alive"})
    topic = unique("t/")
    watcher, _ = opened(first, V5, unique("c"))
    watcher.subscribe(topic, 1)
    client, _ = opened(last, V5, unique("c"), will=will_of(V5, topic, b"gone"))
    last.stop()
    # by another node, which waits for a client that was sent away as long as its own drain-timeout says
    assert watcher.expect_message().payload == b"gone"
    await_states(first, stay | left)
    client.close()
    if leave == "leave":
        # nobody waits for it
        publisher, _ = opened(first, V5, unique("c"))
        assert publisher.publish(topic, b"alone", qos=1).reason == 0
    cluster.kill()


def test_a_node_with_something_in_its_outbox_stays_a_member(own_cluster):
    settings = {"env": {"CORQTT_LEAVE": "leave"}, "mqtt": {"limits": {"drain-timeout": "4s"}}}
    cluster, topic = own_cluster(cluster={"link-stall": "1s", "holder-timeout": "300s"}, **settings), unique("t/")
    _, second, third = cluster.nodes
    name = sleeper(third, topic)
    publisher, _ = opened(second)
    third.kill()
    assert publisher.publish(topic, b"held", qos=1).reason == 0
    publisher.close()
    second.terminate()
    assert second.wait() != 0
    second.await_line("has not left the cluster for good")
    cluster.bring_back(1, 2)
    assert resumed(cluster.nodes[2], V5, name).expect_message().payload == b"held"


def test_only_a_dead_node_is_removed_and_only_by_force(cluster):
    topic, name = unique("t/"), unique("c")
    first, second, third = cluster.nodes
    kept, _ = opened(third, V5, name, **persistent(V5))
    kept.subscribe(topic, 1)
    publisher, _ = opened(first, V5, unique("c"))
    assert publisher.publish(topic, b"x", qos=1).reason == 0
    status, answer = remove(first, "node9")
    assert status == 404
    assert "node1, node2, node3" in answer["detail"]
    status, answer = remove(first, "node3", force=True)
    assert status == 409
    assert "not dead" in answer["detail"]
    assert get(first, "/api/v1/node/node3")[0] == 405
    assert get(first, "/api/v1/node/node3?force=maybe", method="DELETE")[0] == 400
    third.kill()
    # each node answers by its own tables, and one may have the entry before the other
    for node in (first, second):
        await_states(node, {"node1": "alive", "node2": "alive", "node3": "dead"})
    # it is kept for a session of the dead node
    assert publisher.publish(topic, b"waits", qos=1).reason == 0
    await_held(first, ["node3"])
    status, answer = remove(second, "node3")
    assert status == 409
    assert "1 sessions" in answer["detail"]
    assert remove(second, "node3", force=True) == (200, {"removed": "node3", "sessions_lost": 1})
    await_held(first, [])
    for node in (first, second):
        await_states(node, {"node1": "alive", "node2": "alive"})
    # nobody waits for it any more, no matching subscribers (0x10), and its session is nobody's
    assert publisher.publish(topic, b"x", qos=1).reason == 0x10
    again, connack = opened(first, V5, name, **persistent(V5))
    assert not connack.resumed
    again.expect_alive()
    # with what it was it stays out; its name is free for another node
    with pytest.raises(AssertionError) as error:
        cluster.spawn(2)
    assert "was removed from the cluster" in str(error.value)
    shutil.rmtree(cluster.directory / "2")
    cluster.nodes[2] = cluster.spawn(2)
    await_states(first, {"node1": "alive", "node2": "alive", "node3": "alive"})
    watcher, _ = opened(cluster.nodes[2], V5, unique("c"))
    watcher.subscribe(topic, 1)
    publisher.publish(topic, b"back", qos=1)
    assert watcher.expect_message().payload == b"back"


@pytest.mark.full
def test_a_removal_that_would_cost_the_majority_is_refused(own_cluster, tmp_path):
    cluster = own_cluster(cluster={"dead-node-timeout": "300s"})
    asked = leader(cluster)
    live, down = (place for place in cluster.places if place != asked)
    api, ctl = Api(cluster.nodes[asked]), Ctl(tmp_path, url(cluster.nodes[asked]))
    name, down_name = f"node{live + 1}", f"node{down + 1}"
    assert api.get(f"/api/v1/node/{name}/removal") == {"node": name, "leaves": True, "losses": []}
    # the node is not declared dead, and even has its link still
    cluster.nodes[down].kill()
    detail = api.request("DELETE", f"/api/v1/node/{name}", leave="true").expect(409)["detail"]
    majority, copy = api.get(f"/api/v1/node/{name}/removal")["losses"]
    assert "only 1 of 2 voters" in majority
    assert f"until {down_name} is back" in majority
    assert f"copies of the store of {down_name}" in copy
    assert detail.startswith(f"{majority}, and {copy}; ")
    api.request("DELETE", f"/api/v1/cluster/peers/{name}").expect(409)
    api.request("DELETE", f"/api/v1/node/node{asked + 1}", leave="true").expect(409)
    assert "with --force" in ctl.run("remove", name, "--yes", status=1).stderr
    assert majority in ctl.run("remove", name, "--force", status=6).stderr
    assert not any(member["draining"] for member in api.get("/cluster/ms"))
    cluster.await_ready(asked, live)


@pytest.mark.full
def test_a_forced_removal_is_carried_out(own_cluster, tmp_path):
    cluster = own_cluster(cluster=dict(HASTY))
    asked = leader(cluster)
    live, down = (place for place in cluster.places if place != asked)
    node, down_name = cluster.nodes[asked], f"node{down + 1}"
    cluster.nodes[down].kill()
    await_adoption(cluster, down)
    Ctl(tmp_path, url(node)).run("remove", f"node{live + 1}", "--force", "--yes")
    cluster.nodes[live].wait()
    status, answer = remove(node, down_name, force=True)
    assert status == 503
    assert answer["detail"].startswith("nothing was changed")


@pytest.mark.full
def test_a_removal_without_a_majority_has_no_effect_later(own_cluster):
    cluster = own_cluster(cluster=HASTY | {"replicas": 1})
    asked = leader(cluster)
    paused, down = (place for place in cluster.places if place != asked)
    node, down_name = cluster.nodes[asked], f"node{down + 1}"
    cluster.nodes[down].kill()
    until(lambda: states(node)[down_name], "dead".__eq__, "the node is dead")
    with stopped(cluster, paused, 0):
        status, answer = remove(node, down_name, force=True)
        assert status == 503
        assert answer["detail"].startswith("nothing was changed")
    cluster.await_ready(asked, paused)
    cluster.bring_back(down)
    await_states(node, dict.fromkeys(("node1", "node2", "node3"), "alive"))


@pytest.mark.full
def test_a_paused_node_is_not_ordered_to_leave(own_cluster):
    cluster = own_cluster(cluster={"dead-node-timeout": "300s"})
    asked = leader(cluster)
    paused, api = (asked + 1) % 3, Api(cluster.nodes[asked])
    with stopped(cluster, paused, 0):
        answer = api.request("DELETE", f"/api/v1/node/node{paused + 1}", leave="true").expect(503)
        assert "nothing was changed" in answer["detail"]
    cluster.await_ready()


@pytest.mark.full
def test_a_dead_node_with_a_needed_copy_of_another_store_is_removed_only_by_force(own_cluster, tmp_path):
    cluster = own_cluster(count=5, cluster=dict(HASTY))
    _, follower, _ = (place_of(copy["node"]) for copy in cluster.stores()["node1"]["copies"])
    node, name = cluster.nodes[max({1, 2, 3, 4} - {follower})], f"node{follower + 1}"
    sleeper(cluster.nodes[0], "t")
    destroy(cluster, follower)
    destroy(cluster, 0)
    until(lambda: [states(node)[each] for each in ("node1", name)], ["dead", "dead"].__eq__, "both are dead")
    loss = f"{name} has one of the last copies of the store of node1"
    assert any(loss in each for each in Api(node).get(f"/api/v1/node/{name}/removal")["losses"])
    assert loss in Api(node).request("DELETE", f"/api/v1/cluster/peers/{name}").expect(409)["detail"]
    assert loss in Ctl(tmp_path, url(node)).run("remove", name, "--yes", status=1).stderr
    assert name in states(node)


def test_the_only_node_of_a_cluster_reports_its_single_copy(own_cluster, tmp_path):
    (node,) = own_cluster(count=1).nodes
    assert "the store of node1 has a single copy" in Ctl(tmp_path, url(node)).run("status", status=1).stdout
    Api(node).request("GET", "/api/v1/node/node1/removal").expect(409)
