# SPDX-License-Identifier: Apache-2.0
"""A node that drains or stops gives a load balancer time to notice."""

import time

import pytest

from harness import V5, V311
from harness.backup import url
from harness.cluster import get
from harness.ctl import Ctl
from harness.http import Api
from harness.sessions import asking, is_unanswered
from harness.waiting import await_fact
from harness.wire import DISCONNECT, opened

# A client connects, subscribes and gets a message within it, which takes a commit of the cluster.
DELAY_SECONDS = 3
# Longer than a test waits for anything.
ENDLESS = {"store": "memory", "env": {"CORQTT_DRAIN_DELAY": "5m"}, "mqtt": {"limits": {"drain-timeout": "10m"}}}
SHORT = {"store": "memory", "env": {"CORQTT_DRAIN_DELAY": f"{DELAY_SECONDS}s"}}


def await_unready(node):
    await_fact(lambda: get(node, "/readyz")[0] == 503, "the health check fails")


@pytest.mark.parametrize("cause", ["drain", pytest.param("sigterm", marks=pytest.mark.full)])
def test_a_node_fails_its_health_check_before_it_turns_clients_away(own_cluster, cause):
    first, _, last = own_cluster(**SHORT).nodes
    early, _ = opened(last)
    began = time.monotonic()
    if cause == "drain":
        assert Api(first).post("/api/v1/node/node3/drain")["delay_seconds"] == DELAY_SECONDS
    else:
        last.terminate()
    await_unready(last)
    late, _ = opened(last)
    late.subscribe("t")
    early.publish("t", b"served", qos=1)
    assert late.expect_message().payload == b"served"
    for client in (early, late):
        client.expect(DISCONNECT)
        client.close()
    assert time.monotonic() - began >= DELAY_SECONDS
    if cause == "drain":
        # without a server reference, a CONNACK would only make some clients give up
        for version in (V5, V311):
            asking(last, version, "later").expect_closed()
    else:
        assert last.wait() == 0


def test_nodes_that_stop_together_do_not_wait(own_cluster):
    first, second, third = own_cluster(**ENDLESS).nodes
    for node in (first, second):
        node.terminate()
        await_unready(node)
    opened(first)[0].close()
    third.terminate()
    assert [node.wait() for node in (first, second, third)] == [0, 0, 0]


def test_a_second_signal_ends_the_wait_and_the_last_node_does_not_wait(own_cluster):
    first, second, third = own_cluster(**ENDLESS).nodes
    first.terminate()
    await_unready(first)
    Api(second).request("POST", "/api/v1/node/node1/drain").expect(409)
    client, _ = opened(first)
    assert is_unanswered(client, 0.2)
    first.terminate()
    client.expect(DISCONNECT)
    client.close()
    assert first.wait() == 0
    second.kill()
    third.terminate()
    assert third.wait() == 0


@pytest.mark.full
def test_the_wait_takes_at_most_half_of_drain_timeout(own_cluster):
    node = own_cluster(**ENDLESS | {"mqtt": {"limits": {"drain-timeout": "6s"}}}).nodes[2]
    began = time.monotonic()
    node.stop()
    assert 3 <= time.monotonic() - began < 6


@pytest.mark.full
def test_an_undrain_during_the_wait_keeps_the_clients(own_cluster):
    node = own_cluster(**SHORT).nodes[2]
    client, _ = opened(node)
    for order in ("drain", "undrain"):
        Api(node).post(f"/api/v1/node/node3/{order}")
    assert is_unanswered(client, DELAY_SECONDS + 1)
    assert get(node, "/readyz")[0] == 200


@pytest.mark.full
def test_ctl_waits_until_an_empty_node_admits_nobody_and_its_stop_waits_no_more(own_cluster, tmp_path):
    first, _, last = own_cluster(**SHORT).nodes
    Ctl(tmp_path, url(first)).run("drain", "node3", "--wait")
    last.await_line("takes no new ones")
    mark = last.log_mark()
    last.stop()
    assert not any("admitting clients" in line for line in list(last.lines)[mark:])
