# SPDX-License-Identifier: Apache-2.0
"""What goes wrong in a cluster from `init` once it runs, and what `corqtt ctl` says of it."""

import contextlib
import re
import socket

import pytest

from harness import DEADLINE, Deadline
from harness.manual.production import OPERATIONS, OPERATORS, PRODUCTION

COPY_C03 = PRODUCTION[1].replace("in 1 2 3", "in 3")
DELIVER = OPERATIONS["Change the settings of all nodes"]
USERS = "/etc/corqtt/users/mqtt.yml"
# version 2, for TCP over IPv4
PROXY_HEADER = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + bytes(12)


def await_health(site):
    site.run(f"corqtt ctl status --wait --timeout={DEADLINE:.0f}s")


def test_a_folder_that_is_copied_again_changes_no_user(site):
    site.run("corqtt ctl users acl app --delete '#' --acl hello=write; corqtt ctl users passwd app --generate > app.password")
    site.run_on(1, f"echo one of her own | corqtt dashboard passwd /{OPERATORS} ann; systemctl reload corqtt")
    site.await_users_file(3, operators := (site.root(1) / OPERATORS).read_text())
    site.edit("site/c03/corqtt.yml", "log: {level: info}")
    for copy in (COPY_C03.replace("restart --no-block", "reload"), COPY_C03.replace(" --no-block", "")):
        site.run(copy)
        for file in ("mqtt.yml", "dashboard.json"):
            site.await_problem(f"c03: the users file .*{file} .*old copy")
        site.await_users_file(3, operators)
        site.run("corqtt ctl nodes --wait")
        for host in (1, 2, 3):
            assert site.logs_in(host, "sensor-1") and site.logs_in(host, "app")
            assert site.client(host, "first-password").connack.reason == 0x86
            site.run(f"echo one of her own | corqtt ctl login ann --url https://10.0.0.{host}:8080")
            rules = site.ctl(f"users acl app --url https://10.0.0.{host}:8080")
        assert rules == [{"topic": "$SYS/#", "access": 1}, {"topic": "hello", "access": 2}]

    assert "sensor-1" not in site.run_on(3, f"cat {USERS}.ignored")

    # any other file revokes a user by leaving it out
    site.run_on(2, f"corqtt passwd /var/lib/new.yml robot --generate > /dev/null; cat /var/lib/new.yml > {USERS}")
    deadline = Deadline("the generated file counts")
    while [user["username"] for user in site.ctl("users")] != ["robot"]:
        deadline.pause()
    assert not site.logs_in(1, "sensor-1")
    added, deleted = ([line for line in site.log(2).splitlines() if f"file {verb} users" in line] for verb in ("adds", "deletes"))
    assert "robot" in added[-1] and "app" in deleted[-1] and "sensor-1" in deleted[-1]
    site.run_on(2, f"echo users: > {USERS}; systemctl reload corqtt")
    site.await_problem("c01: the users file has no users")


@pytest.mark.full
def test_an_old_copy_leaves_the_rules_of_all_users_as_they_are(site):
    def may_publish(host):
        return site.client(host, "sensor", user="sensor-1", password="sensor-1.password").publish("all", qos=1).reason < 0x80

    site.run("cp site/c03/users/mqtt.yml first.yml; echo 'acl: {all: write}' | tee -a site/*/users/mqtt.yml")
    site.run(PRODUCTION[1].replace(" && sudo systemctl restart --no-block corqtt", "") + "corqtt ctl reload")
    assert all(map(may_publish, (1, 2, 3)))
    site.run("corqtt ctl users add pump --generate; cp first.yml site/c03/users/mqtt.yml")
    for copy in (COPY_C03.replace(" && sudo systemctl restart --no-block corqtt", ""), COPY_C03.replace(" --no-block", "")):
        site.run(copy + "corqtt ctl nodes --wait; corqtt ctl reload")
        assert may_publish(3)


def test_a_broken_file_is_named_and_stops_a_rolling_restart(site):
    folder = site.root(2) / "etc/corqtt"
    for name in ("users/mqtt.yml", "users/dashboard.json", "server.pem", "cluster.yml"):
        whole = (folder / name).read_text()
        (folder / name).write_text(whole[: len(whole) // 2] + "\n\t{ oops")
        assert "refused" in site.run("corqtt ctl reload", status=1)
        site.await_problem(f"c02: .*{name}")
        assert name in site.run("corqtt ctl nodes --wait --timeout=1s 2>&1", status=7)
        assert site.run("curl -so /dev/null -w '%{http_code}' --cacert site/ca.pem https://10.0.0.2:8080/readyz") == "200"
        if name == "users/mqtt.yml":
            site.run("corqtt ctl users add pump --generate --acl 'pump/#=readwrite' > pump.password")
            assert all(site.logs_in(host, "pump") for host in (1, 2, 3))
            assert site.ctl("users acl pump") == [{"topic": "pump/#", "access": 3}]
        (folder / name).write_text(whole)
        assert [node["node"] for node in site.ctl("reload")] == ["c01", "c02", "c03"]
        await_health(site)
    site.run("corqtt ctl nodes --wait")
    assert site.logs_in(2, "pump")

    site.edit(folder / "corqtt.yml", "mqtt: {listeners: [{kind: tls, address: '10.0.0.22:8883'}]}")
    site.await_problem("c02: it would not start.*10.0.0.22:8883")
    site.run("corqtt ctl reload", status=1)
    site.edit(folder / "corqtt.yml", "{mqtt: {listeners: [{kind: tls, address: '10.0.0.2:8883'}]}, log: {filename: /etc/log}}")
    site.await_problem("c02: it would not start.*log file /etc/log")
    site.edit(folder / "corqtt.yml", "log: {filename: corqtt.log}")
    await_health(site)
    (folder / "users/mqtt.yml").write_text("")
    site.run("corqtt ctl reload", status=1)
    assert site.ctl("users --url https://10.0.0.2:8080") == site.ctl("users")


def test_ctl_finds_what_is_meant_and_outlasts_the_node_of_its_login(site):
    assert [row["topic"] for row in site.ctl("retained 'plant/#'")] == ["plant/sensor-1/state"]
    assert "there are c01, c02, c03" in site.run("corqtt ctl clients --node c3 2>&1", status=5)
    assert "corqtt ctl tenants lists them" in site.run("corqtt ctl clients --tenant nobody 2>&1", status=5)

    site.run("corqtt ctl tenants add acme --quota connections=1; corqtt ctl --tenant acme users add ann --generate > ann.password")
    assert [site.client(2, name, user="ann", password="ann.password").connack.reason for name in ("pump", "valve")] == [0, 0x97]
    for command in ("why", "kick", "queue"):
        assert site.run(f"corqtt ctl {command} pump 2>&1", status=5).endswith("of the tenant acme; add --tenant acme\n")
    assert "there is no user" in site.run("corqtt ctl users delete sensor1 --yes 2>&1", status=5)
    assert "note: c02: the tenant acme has reached its quota connections" in site.run("corqtt ctl status")

    site.run("corqtt ctl drain c03")
    assert [line.split(";")[0] for line in site.problems()] == ["c03: it is drained and takes no clients"]
    site.run("corqtt ctl drain c03 --undo")

    site.kill(1)
    assert site.ctl("users --url https://10.0.0.3:8080") == site.ctl("users") != []
    site.await_problem("c01: it does not answer")
    site.run("corqtt ctl login --wait < site/admin.password")
    assert [row["nodes"] for row in site.ctl("contexts")] == [["c01", "c02", "c03"]]


@pytest.mark.full
def test_a_node_that_lacks_the_sink_of_the_others_is_named(site):
    for number in (1, 2):
        (site.home / f"site/c0{number}/influx.token").write_text("the token\n")
        database = "{url: 'http://127.0.0.1:9', org: a, bucket: b, token-file: '${CORQTT_CONF_DIR}/influx.token'}"
        site.edit(f"site/c0{number}/corqtt.yml", f"sinks: [{{name: archive, topics: ['plant/#'], influxdb: {database}}}]")
    site.follow(DELIVER)
    site.await_problem(r"c03: it lacks sinks\.archive, unlike c01, c02")
    ask = 'curl -fsS --cacert site/ca.pem -H "Authorization: Bearer $(grep -oP \'(?<=token.: .)[^"]+\' .config/corqtt/ctl.json)"'
    for route in ("cluster/stat/history", "system"):
        assert not re.search("the token|[0-9a-f]{24}", site.run(f"{ask} https://10.0.0.3:8080/api/v1/{route}"))
    site.edit("site/cluster.yml", "cluster: {may-differ: [sinks.archive]}")
    site.follow(DELIVER)
    assert not any("lacks" in line for line in site.problems())


@pytest.mark.full
def test_a_listener_that_does_not_expect_the_proxy_header_is_named(site):
    def connect():
        with site.at_operator(), socket.create_connection(("10.0.0.2", 8883), DEADLINE) as opened:
            opened.sendall(PROXY_HEADER)
            with contextlib.suppress(ConnectionError):
                opened.recv(100)

    site.await_problem("c02: the listener .*PROXY protocol header.*proxy-protocol-from", connect)
    assert "PROXY protocol header" in site.log(2)


@pytest.mark.full
def test_a_fleet_without_client_ids_that_is_locked_out_is_named(site):
    def connect():
        for number in range(4):
            assert site.client(3, "", user=f"fleet-{number}").connack.reason == 0x86

    site.await_problem("c03: the listener tls has failed.*corqtt ctl users", connect)


@pytest.mark.full
def test_a_rotation_of_the_secret_stops_while_a_node_lags_and_can_be_run_again(site):
    (rotation,) = OPERATIONS["Rotate the cluster secret"]
    old = (site.home / "site/cluster-secret").read_text().strip()
    assert "the cluster secrets of c03 differ" in site.run("exec 2>&1\n" + rotation.replace("in 1 2 3", "in 1 2"))
    assert (site.root(1) / "etc/corqtt/cluster-secret").read_text().split()[0] == old
    site.await_problem(r"c03: it differs from c01, c02 in cluster\.secret-file", seconds=DEADLINE + 25)
    assert site.run("exec 2>&1\n" + rotation) == ""
    assert old not in (site.root(3) / "etc/corqtt/cluster-secret").read_text()
    await_health(site)
    assert not any("gossip refused" in site.log(number) for number in (1, 2, 3))


@pytest.mark.full
@pytest.mark.parametrize("restarts", [False, True])
def test_a_node_that_has_missed_a_rotation_of_the_secret_is_named_and_can_be_removed(site, restarts):
    unchecked = [block.replace("|| break\n", "|| true\n") for block in OPERATIONS["Rotate the cluster secret"]]
    site.follow(block.replace("in 1 2 3", "in 1 2") for block in unchecked)
    if restarts:
        site.run_on(3, "systemctl restart --no-block corqtt")
    site.await_problem("c03.*secret|secret.*c03")
    site.run(f"corqtt ctl remove c03 --wait --timeout={DEADLINE * 3:.0f}s")
    assert list(site.nodes()) == ["c01", "c02"]


@pytest.mark.full
def test_a_cluster_forms_although_each_host_maps_its_own_name_to_loopback(servers):
    for number in (1, 2, 3):
        lines = [f"{'127.0.1.1' if of == number else f'10.0.0.{of}'} mq{of}\n" for of in (1, 2, 3)]
        (servers.root(number) / "etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
    servers.follow(["corqtt init site c01=mq1 c02=mq2 c03=mq3 --name=10.0.0.1", PRODUCTION[1]])
    assert "raft-bootstrap" not in servers.run(f"exec 2>&1\n{PRODUCTION[2]}")
    assert [node["addr"] for node in servers.nodes().values()] == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
