# SPDX-License-Identifier: Apache-2.0
"""The commands of "Go to production" and of each runbook work as written."""

import contextlib
import json
import re
import socket

import pytest

from harness import DEADLINE, V5, Deadline
from harness.manual.examples import Examples
from harness.manual.production import OPERATORS, PRODUCTION
from harness.wire import CONNACK, Wire, connect

RUNBOOKS, CLUSTER = Examples("operations.md"), Examples("cluster.md")


def follow(site, *headings):
    """At the operator's terminal, where each question gets a yes."""
    for heading in headings:
        for block in RUNBOOKS[heading]:
            site.terminal.run(block, typed="y\n")


def test_production_takes_at_most_ten_commands():
    def commands(block):
        loop = re.match(r"for \w+ in (.*); do\n", block)
        return len(loop[1].split()) * (len(block.splitlines()) - 2) if loop else len(block.splitlines())

    assert sum(map(commands, PRODUCTION)) <= 10


@RUNBOOKS.runs("Take the clients off a node", "Change the settings of all nodes", "Rebalance the clients", "Remove a dead node")
@CLUSTER.runs("Cluster", "A node is down")
def test_a_new_cluster_is_closed_follows_the_quick_runbooks_and_survives_the_loss_of_a_node(site):
    for number in (1, 2, 3):
        listening = site.run_on(number, "ss -Hltun").splitlines()
        assert {line.split()[4].rpartition(":")[2] for line in listening} == {"8883", "8080", "7946", "17946"}
        local = "curl -s -o /dev/null -w '%{http_code}' --cacert /etc/corqtt/ca.pem https://localhost:8080"
        assert site.run_on(number, f"{local}/api/v1/cluster/nodes; {local}/metrics") == "401401"
    password = (site.home / "site/mqtt.password").read_text().strip().encode()
    for login, reason in (
        ({}, 0x86),
        ({"username": "app", "password": b"guess"}, 0x86),
        ({"username": "app", "password": password}, 0),
    ):
        with contextlib.closing(Wire(None, V5, site.tls(2))) as wire:
            wire.send(connect(V5, "visitor", **login))
            assert wire.expect(CONNACK).reason == reason
    with site.at_operator(), socket.create_connection(("10.0.0.2", 8883), DEADLINE) as plain:
        plain.sendall(connect(V5, "visitor", username="app", password=password))
        with contextlib.suppress(ConnectionError):
            assert plain.recv(1) != b"\x20"

    site.edit("site/cluster.yml", "log: {level: debug}")
    follow(site, "Take the clients off a node", "Change the settings of all nodes", "Rebalance the clients")
    assert site.ctl("status")["ok"]

    site.terminal.run(*CLUSTER["Cluster"], repeat="ctl clients")
    site.queue_messages(3)
    site.kill(3)
    site.terminal.run(*CLUSTER["A node is down"])
    follow(site, "Remove a dead node")
    assert list(site.nodes()) == ["c01", "c02"]
    site.expect_messages(2)
    assert " DEBUG " in site.log(2)


@pytest.mark.full
@RUNBOOKS.runs("Renew the certificates", "Rotate the cluster secret", "Restart all nodes")
def test_renewed_certificates_and_a_rotated_secret_outlast_a_restart_of_all_nodes(site):
    def serial(host, port):
        with site.tls(host, port) as connection:
            return connection.getpeercert()["serialNumber"]

    site.queue_messages(3)
    old = {(host, port): serial(host, port) for host in (1, 2, 3) for port in (8883, 8080)}
    secret = (site.home / "site/cluster-secret").read_text()
    follow(site, "Renew the certificates", "Rotate the cluster secret")
    deadline = Deadline("all listeners have new certificates")
    while any(serial(*listener) == number for listener, number in old.items()):
        deadline.pause()
    assert secret != (site.root(2) / "etc/corqtt/cluster-secret").read_text() == (site.home / "site/c03/cluster-secret").read_text()
    assert not any(re.search("gossip refused|decrypt", site.log(number)) for number in (1, 2, 3))
    follow(site, "Restart all nodes")
    assert all("cluster founded" not in site.log(number) for number in (1, 2, 3))
    site.expect_messages(1)


@pytest.mark.full
@RUNBOOKS.runs("After a server was stolen")
def test_a_stolen_certificate_is_no_longer_trusted(site):
    site.queue_messages(3)
    site.run("cp site/c03/server.pem stolen.pem")
    follow(site, "After a server was stolen")
    assert not site.terminal.succeeds("openssl verify -CAfile site/ca.pem stolen.pem")
    for host in (1, 2, 3):
        for port in (8883, 8080):
            site.terminal.wait_until(f": | openssl s_client -CAfile site/ca.pem -verify_return_error 10.0.0.{host}:{port}")
        site.run_on(host, "curl -sf --cacert /etc/corqtt/ca.pem https://localhost:8080/readyz")
    site.expect_messages(1)


@pytest.mark.full
@pytest.mark.servers(4)
@RUNBOOKS.runs("Add a node", "Remove a running node")
def test_a_new_node_has_the_later_users_and_takes_the_place_of_one_that_leaves(site):
    site.queue_messages(3)
    site.run("corqtt ctl users passwd app --generate > site/mqtt.password")
    # the first admin gets another password, and is then deleted
    users = "sudo -u corqtt corqtt dashboard passwd /etc/corqtt/users/dashboard.json"
    for user, password in ("admin", "the second one"), ("ann", "one of her own"):
        site.run_on(1, f"echo {password} | {users} {user}; systemctl reload corqtt")
        site.await_users_file(2, (site.root(1) / OPERATORS).read_text())
    site.run("echo one of her own | corqtt ctl login ann")
    site.run_on(1, f"{users} admin --delete; systemctl reload corqtt")
    site.await_users_file(2, (site.root(1) / OPERATORS).read_text())
    follow(site, "Add a node", "Remove a running node")
    assert [user["username"] for user in json.loads((site.root(4) / OPERATORS).read_text())] == ["ann"]
    assert list(site.nodes()) == ["c01", "c02", "c04"]
    site.expect_messages(4)


@pytest.mark.full
def test_ctl_turns_away_from_a_node_that_is_cut_off(site):
    assert [node["name"] for node in site.nodes().values() if node["self"]] == ["c01"]
    site.run_on(1, "ip route add blackhole 10.0.0.2; ip route add blackhole 10.0.0.3")
    deadline = Deadline("c01 is the node that does not answer", DEADLINE * 2)
    while [line.partition(":")[0] for line in site.problems() if "it does not answer" in line] != ["c01"]:
        deadline.pause()


@pytest.mark.full
@RUNBOOKS.runs("Replace a node that lost its disk", "Change a node's address")
def test_a_node_returns_with_an_empty_disk_and_then_with_another_address(site):
    site.queue_messages(3)
    site.kill(3)
    site.install(3)
    follow(site, "Replace a node that lost its disk")
    site.move(3, "10.0.0.9")
    follow(site, "Change a node's address")
    deadline = Deadline("gossip has the new address")
    while site.nodes()["c03"]["addr"] != "10.0.0.9":
        deadline.pause()
    site.expect_messages(9)


@pytest.mark.full
@pytest.mark.servers(5)
@RUNBOOKS.runs("Adopt from the last copy")
def test_the_last_copy_is_adopted(site):
    site.add(4)
    site.add(5)
    site.queue_messages(3)
    follower = max(copy["node"] for copy in site.nodes()["c03"]["store"]["copies"] if copy["node"] != "c03")
    site.kill(3)
    site.kill(int(follower[1:]))
    follow(site, "Adopt from the last copy")
    site.expect_messages(1)


@pytest.mark.full
@RUNBOOKS.runs("Recover from a lost majority")
def test_a_lost_majority_is_recovered(site):
    site.queue_messages(2)
    site.kill(2)
    site.kill(3)
    preview, confirmation = RUNBOOKS["Recover from a lost majority"]
    terminal = site.terminal_on(1)
    terminal.run(preview, fails="cluster recover")
    terminal.run(confirmation)
    site.run("corqtt ctl login --wait < site/admin.password")
    assert list(site.nodes()) == ["c01"]
    site.expect_messages(1)
