# SPDX-License-Identifier: Apache-2.0
"""A cluster of the latest release is upgraded to this build, one node at a time. CORQTT_PREVIOUS_BIN is the release's binary."""

import argparse
import contextlib
import itertools
import os
import re

import pytest

from harness import V5
from harness.backup import operator, url
from harness.broker import binary
from harness.cluster import running
from harness.ctl import Ctl
from harness.faults.keeping import Plan, run
from harness.http import Api
from harness.manual import production
from harness.outputs.sinks import SinkBroker
from harness.releases import mixed
from harness.servers.databases import Postgres
from harness.servers.sink_databases import Table
from harness.sessions import BANNED, admitted, attempt, leave, payloads_so_far, resumed
from harness.site import Site
from harness.tenants import Clients, await_totals, burst, door, drain, exchange, listeners, put
from harness.traffic.crew import Crew
from harness.waiting import until
from harness.wire import persistent


@pytest.mark.parametrize("store", ("fjall", "redb", "redis"))
def test_nothing_acknowledged_is_lost(previous, store, tmp_path):
    figures, details = run(Plan("rolling-restart", margin=1.5, rate=20, store=store, previous=previous), parent=tmp_path)
    print(figures, details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


@pytest.mark.full
def test_a_kill_of_either_release_in_the_middle_loses_nothing(previous, tmp_path):
    plan = Plan("rolling-restart-kills", margin=1.5, rate=20, dead_node_timeout=6, previous=previous)
    figures, details = run(plan, parent=tmp_path)
    print(figures, details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


def test_tenants_sinks_and_rebalancing_work_after_each_step(previous, tmp_path):
    with contextlib.ExitStack() as stack:
        table = Table(stack.enter_context(contextlib.closing(Postgres())), tmp_path, "tenant text, value int")
        more = {"sinks": [table.sink({"tenant": "tenant", "value": "payload"}, tenant="*")], **operator().settings}
        cluster = stack.enter_context(running(tmp_path, store="fjall", program=previous, listeners=listeners(), more=more))
        nodes, numbers = cluster.nodes, itertools.count()
        put(nodes[0], "acme")
        SinkBroker(nodes[0]).api.post("/api/v1/bans", {"kind": "client_id", "value": "stolen", "tenant": "acme"})
        sleeper, _ = admitted(door(nodes[0], "acme"), V5, "sleeper")
        sleeper.subscribe("plant/#", 2)
        leave(sleeper)

        def publish_at_each_node():
            payloads = [b"%d" % next(numbers) for _ in nodes]
            for node, payload in zip(nodes, payloads, strict=True):
                SinkBroker(node).await_connected()
                publisher, _ = admitted(door(node, "acme"), V5, "publisher", clean=True, block=None)
                assert publisher.publish("plant/a", payload, qos=2).reason == 0
                leave(publisher)
            return payloads

        for place in cluster.places:
            queued = publish_at_each_node()
            nodes[place].stop()
            nodes[place] = cluster.spawn(place, program=None)
            ctl = Ctl(tmp_path, url(nodes[place]))
            ctl.run("nodes", "--wait")
            queued += publish_at_each_node()
            # The session goes from the upgraded node to the next one, which runs the release until the last step.
            sleeper = resumed(door(nodes[(place + 1) % 3], "acme"), V5, "sleeper")
            assert sorted(sleeper.expect_message().payload for _ in queued) == sorted(queued)
            sleeper.subscribe("marker", 1)
            assert payloads_so_far(sleeper, admitted(door(nodes[place], "acme"), V5, "marker")[0], "marker", 1) == []
            leave(sleeper)

            put(nodes[place], "acme", sessions=10 + place)
            for node in nodes:
                assert SinkBroker(node).api.get("/api/v1/tenants/acme")["quotas"]["sessions"] == 10 + place
                assert attempt(door(node, "acme"), V5, "stolen")[1].reason == BANNED
            ctl.run("rebalance", "--wait")
        expected = [{"tenant": "acme", "value": number} for number in range(next(numbers))]
        until(lambda: table.rows("*", "ORDER BY value"), expected.__eq__, "one row for each message")


@pytest.mark.skipif(os.geteuid() != 0, reason="namespaces and another user need root")
def test_a_cluster_from_init_keeps_all_users_and_takes_a_new_node(previous, tmp_path):
    with production.Production(tmp_path, 4, previous) as site:
        site.build()
        copy = production.PRODUCTION[1]
        site.follow([production.PRODUCTION[0], copy, production.PRODUCTION[2]])
        users = []

        def add_a_user_at_each_node():
            for host in (1, 2, 3):
                users.append(name := f"user-{len(users)}")
                site.run(f"corqtt ctl login --url https://10.0.0.{host}:8080 --ca-cert site/ca.pem --wait < site/admin.password")
                site.run(f"corqtt ctl users add {name} --generate --acl '{name}/#=3' > {name}.password")

        add_a_user_at_each_node()
        site.run_on(1, f"echo one of her own | corqtt dashboard passwd /{production.OPERATORS} ann; systemctl reload corqtt")
        for number in (1, 2, 3):
            site.replace_binary(number, binary())
            site.run("corqtt ctl nodes --wait")
            add_a_user_at_each_node()
            assert all(site.logs_in(host, user) for host in (1, 2, 3) for user in users)

        (own := site.home / "bin/corqtt").unlink()
        own.symlink_to(os.path.abspath(binary()))
        site.replace_binary(4, binary())
        site.edit("site/cluster.yml", "mqtt: {limits: {subscriptions: 7}}")
        site.run(copy.replace("restart --no-block", "reload"))
        site.await_problem("old copy")
        site.follow(production.OPERATIONS["Add a node"])
        settings = site.home / "site/c04/cluster.yml"
        assert re.search(r'subscriptions: "?7', settings.read_text())
        assert all(site.logs_in(host, user) for host in (1, 2, 3, 4) for user in users)
        site.run("echo one of her own | corqtt ctl login ann --url https://10.0.0.4:8080")


def test_quotas_and_totals_hold_beside_a_node_of_the_release(previous, tmp_path):
    with running(tmp_path, store="fjall", program=previous, listeners=listeners()) as cluster, Clients() as clients:

        def restart(place, program):
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=program)
            cluster.await_copies(place)

        put(cluster.nodes[0], "acme", queued_bytes=200_000)
        for place in (0, 1):
            restart(place, None)
        exchange(clients, *cluster.nodes[:2])
        restart(0, None)
        restart(1, previous)
        await_totals(cluster.nodes[0], 10, 1000, 20, 2000)
        assert [Api(node).get("/api/v1/mqtt/blacklist") for node in cluster.nodes] == [[], [], []]
        sleeper = clients.connect(cluster.nodes[0], "acme", "sleeper", **persistent(V5))
        sleeper.subscribe("t", 1)
        leave(sleeper)
        accepted = burst(clients.connect(cluster.nodes[2], "acme", "publisher"), [("t", b"%1000d" % each) for each in range(300)])
        assert 190 <= len(accepted) <= 220
        assert drain(clients.connect(cluster.nodes[0], "acme", "sleeper", **persistent(V5)), len(accepted)) == accepted


@pytest.mark.parametrize("qos", [1, 2])
def test_each_job_in_the_backlog_of_a_group_is_done_once(previous, tmp_path, qos):
    with contextlib.closing(Site(tmp_path, 3, program=previous)) as site, contextlib.closing(Crew(site.nodes)) as crew:
        crew.scale_to_zero(qos=qos)
        for place in (0, 1):
            crew.publish(450, qos=qos, padding=1000)
            site.nodes[place].stop()
            site.nodes[place] = site.cluster.spawn(place, program=None)
            site.cluster.await_ready()
            site.cluster.await_copies(place)
        crew.publish(90, qos=qos)
        for node in site.nodes:
            crew.hire(node=node, qos=qos)
        crew.await_each_done_once()


def test_sessions_move_between_the_releases_and_the_level_decides_who_joins(previous):
    figures = list(mixed.upgrade(argparse.Namespace(previous=previous)))
    print(*figures, sep="\n")
    assert [str(figure) for figure in figures if not figure.holds] == []
