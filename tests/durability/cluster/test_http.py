# SPDX-License-Identifier: Apache-2.0
"""What each node tells of the cluster."""

from harness import Deadline
from harness.cluster import Cluster, get


def awaited(node, path, fact, what):
    deadline = Deadline(what)
    while not fact(found := get(node, path)):
        deadline.pause()
    return found


def test_every_node_tells_of_all(cluster):
    for node, ports in zip(cluster.nodes, cluster.ports):
        status, found = awaited(
            node,
            "/cluster/ms",
            lambda answer: all(each["state"] == "alive" and each["raft"] != "learner" for each in answer[1]),
            "three voters that are alive",
        )
        assert status == 200
        assert sorted(each["name"] for each in found) == ["node1", "node2", "node3"]
        assert [each["raft"] for each in found].count("leader") == 1
        (own,) = (each for each in found if each["self"])
        assert (own["addr"], own["port"]) == ("127.0.0.1", ports["bind-port"])
        assert get(node, "/api/v1/cluster/nodes")[0] == 200


def test_clients_of_all_nodes_are_counted(cluster, worlds):
    before = get(cluster.nodes[0], "/api/v1/cluster/stat/online")[1]
    for world in worlds:
        # behind SUBACK every node knows of it
        world.connect().subscribe(world.topic("a"))
    for node in cluster.nodes:
        assert get(node, "/api/v1/cluster/stat/online") == (200, before + 3)


def test_a_new_cluster_has_its_protocol_level_before_the_first_client(tmp_path):
    founder = Cluster(1, directory=tmp_path, at_once=True, level="info")
    try:
        assert founder.nodes[0].metric("corqtt_cluster_protocol_level") == 11
    finally:
        founder.stop()
    assert "protocol level raised" not in founder.nodes[0].log_tail(100)


def test_a_node_is_ready_with_a_lease(cluster):
    for node in cluster.nodes:
        status, found = awaited(node, "/readyz", lambda answer: answer[0] == 200, "a lease")
        assert status == 200
        assert found["lease"] is True
        assert found["leader"] in ("node1", "node2", "node3")


def test_the_statistics_of_all_nodes_are_told_by_each(cluster, worlds):
    for world in worlds:
        world.connect()
    for node in cluster.nodes:
        _, found = awaited(
            node,
            "/api/v1/cluster/stat/overall",
            lambda answer: all(each.get("clients_connected", 0) > 0 for each in answer[1]),
            "a client of each node",
        )
        assert [each["node"] for each in found] == ["node1", "node2", "node3"]


def test_metrics_tell_of_links_and_of_tables_that_are_equal(cluster, worlds):
    for world in worlds:
        world.connect().subscribe(world.topic("a"))
    for node in cluster.nodes:
        assert node.metric("corqtt_raft_has_leader") == 1
        assert node.metric("corqtt_gossip_members", state="alive") == 3
        assert node.metric("corqtt_link_up") == 2
    assert sum(node.metric("corqtt_raft_leader") for node in cluster.nodes) == 1
    for table in ("routes", "clients", "wills"):
        deadline = Deadline(f"equal {table}")
        while len({node.metric("corqtt_table_digest", table=table) for node in cluster.nodes}) > 1:
            deadline.pause()


def test_a_leader_whose_followers_are_dead_does_not_claim_to_lead(own_cluster):
    cluster = own_cluster()
    cluster.await_votes()
    deadline = Deadline("a leader")
    while not (leaders := [node for node in cluster.nodes if node.metric("corqtt_raft_leader")]):
        deadline.pause()
    leader = leaders[0]
    followers = [place for place, node in enumerate(cluster.nodes) if node is not leader]
    for place in followers:
        cluster.nodes[place].kill()
    awaited(leader, "/cluster/ms", lambda answer: all(each["raft"] != "leader" for each in answer[1]), "no leader")
    assert (leader.metric("corqtt_raft_has_leader"), leader.metric("corqtt_raft_leader")) == (0, 0)
    cluster.bring_back(followers[0])
    deadline = Deadline("a leader again")
    while not leader.metric("corqtt_raft_has_leader"):
        deadline.pause()
