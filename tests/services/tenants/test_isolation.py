# SPDX-License-Identifier: Apache-2.0
"""No client sees or changes anything of another tenant."""

import json
import os
import random
import subprocess
import sys

import pytest
import yaml

from harness import V5
from harness.broker import ROOT
from harness.http import Api
from harness.tenants import TENANTS, Clients, door, put, received
from harness.wire import (
    CONNACK,
    PING,
    PINGRESP,
    PUBLISH,
    Wire,
    connect,
    disconnect,
    persistent,
    properties,
    publish,
    subscribe,
    unsubscribe,
    will_of,
)

IDS = ("a", "b", "c")
TOPICS = ("x", "x/y", "/", "$x", "acme/x", "$tenants/acme/x")
FILTERS = ("#", "+/#", "x", "$x", "$share/g/x/y", "$tenants/#", "$SYS/brokers/#")


def test_the_same_ids_topics_and_groups_stay_apart(node, clients):
    wires = {tenant: clients.connect(node, tenant, "sensor-1") for tenant in TENANTS}
    for tenant, wire in wires.items():
        for topic_filter in ("#", "$share/g/$jobs", "$tenants/#"):
            wire.subscribe(topic_filter, 1)
        mortal = clients.connect(node, tenant, "mortal", will=will_of(V5, "will", str(tenant).encode()), will_retain=True)
        for topic in ("data", "$jobs", "$hidden"):
            mortal.publish(topic, str(tenant).encode(), qos=1)
        mortal.close()
    for tenant, wire in wires.items():
        own = str(tenant).encode()
        messages = [wire.expect_message() for _ in range(3)]
        assert {(each.topic, each.payload) for each in messages} == {("data", own), ("$jobs", own), ("will", own)}
    for tenant, wire in wires.items():
        assert received(wire, "$marker") == []
        late = clients.connect(node, tenant, "late")
        late.subscribe("#")
        assert received(late, "$marker") == [("will", str(tenant).encode())]


def test_presence_topics_stay_in_their_tenant(start_node, clients):
    node = start_node(conf=yaml.safe_dump({"events": {"topics": True}}))
    watchers = {tenant: clients.connect(node, tenant, "watcher") for tenant in TENANTS}
    for wire in watchers.values():
        wire.subscribe("$SYS/brokers/+/clients/device/#")
    for tenant in TENANTS:
        clients.connect(node, tenant, "device")
    for tenant, wire in watchers.items():
        event = json.loads(wire.expect_message().payload)
        assert (event["clientid"], event.get("tenant")) == ("device", tenant)
    assert [received(wire) for wire in watchers.values()] == [[], [], []]


class Intruder:
    """Sends any packets, also with the broker's own spelling of another tenant's names if it could guess it."""

    def __init__(self, node, tenant, draw, clients):
        self.node, self.tenant, self.draw, self.clients, self.wires = node, tenant, draw, clients, []
        self.topics = (*TOPICS, "$+/acme/0000000000002a/x", "$#/acme/+/$x", "$tenants/acme/x/y")

    def act(self):
        draw = self.draw
        topic, topic_filter, qos = draw.choice(self.topics), draw.choice((*FILTERS, "$+/#", "$share/g/$+/#")), draw.randrange(3)
        if not self.wires or draw.random() < 0.3:
            self.wires.append(Wire(door(self.node, self.tenant), V5))
            self.clients.callback(self.wires[-1].close)
            session = draw.choice((persistent(V5), {}))
            packet = connect(V5, draw.choice(IDS), will=will_of(V5, topic, b"alien"), will_retain=True, **session)
            self.wires[-1].send(packet)
            assert self.wires[-1].receive().kind == CONNACK
            return
        wire = draw.choice(self.wires)
        alias = properties(topic_alias=1)
        packets = [
            publish(V5, topic, draw.choice((b"alien", b"")), qos=qos, pid=wire.pid() if qos else None, retain=draw.random() < 0.5),
            publish(V5, topic, b"alien", block=alias) + publish(V5, "", b"alien", block=alias) * 3,
            subscribe(V5, wire.pid(), (topic_filter, qos)),
            unsubscribe(V5, wire.pid(), topic_filter),
            disconnect(V5, 0x04),
        ]
        wire.send(draw.choice(packets), PING)
        while (found := wire.receive()) and found.kind != PINGRESP:
            assert found.kind != PUBLISH or not found.payload.startswith(b"own"), f"{self.tenant} got {found}"
        if not found:
            self.wires.remove(wire)


def transcript(node, seed, intruders):
    """What the clients of acme see of their own seeded actions. One shard and one action at a time make that repeatable."""
    draw, seen, wires = random.Random(seed), [], {}
    with Clients() as clients:
        others = [Intruder(node, tenant, random.Random(f"{seed} {tenant}"), clients) for tenant in intruders]
        for step in range(60):
            for other in others * 2:
                other.act()
            client_id, topic, topic_filter, kind = draw.choice(IDS), draw.choice(TOPICS), draw.choice(FILTERS), draw.randrange(6)
            if client_id not in wires:
                will = will_of(V5, topic, b"own will")
                wires[client_id] = clients.connect(node, "acme", client_id, will=will, **persistent(V5))
                seen.append(wires[client_id].connack.resumed)
            elif kind == 0:
                wires[client_id].send(disconnect(V5, 0x04))
                wires.pop(client_id).expect_closed()
            elif kind < 3:
                # which member of a group gets a message is not repeatable
                wires[client_id].subscribe(topic_filter.replace("/g/", f"/g{client_id}/"), 1, amid_traffic=True)
            else:
                wires[client_id].publish(topic, b"own %d" % step, retain=kind == 3)
            for name in sorted(wires, key=lambda name: name != client_id):
                seen.append(sorted(received(wires[name], f"$marker/{name}")))
    return seen


def test_no_packets_of_others_change_what_a_tenant_sees(start_node):
    node = start_node(shards=1, level="info")
    for seed in range(int(os.environ.get("CORQTT_TEST_SEEDS", "8"))):
        runs = []
        for intruders in ((), (None, "bolt")):
            Api(node).delete("/api/v1/tenants/acme")
            put(node, "acme")
            runs.append(transcript(node, seed, intruders))
        assert runs[0] == runs[1], f"seed {seed}"
        assert any(isinstance(messages, list) and messages for messages in runs[0])


@pytest.mark.full
@pytest.mark.timeout(900)
def test_the_protocol_suites_pass_in_two_tenants_and_outside_at_once(start_cluster):
    cluster = start_cluster(mqtt={"options": {"capabilities": {"maximum-packet-size": 16 << 20}}})
    command = [sys.executable, "-m", "pytest", "-q", "-n2", "--tb=short", "-c", "tests/pytest.ini"]
    command += ["tests/protocol/wire", "tests/protocol/behaviour"]
    # a tenant has no statistics below $SYS/broker, and no HTTP interface of its own
    command += ["--ignore=tests/protocol/behaviour/test_system.py", "--ignore=tests/protocol/behaviour/test_http.py"]
    runs = []
    for tenant, node in zip(TENANTS, (cluster.nodes[0], cluster.nodes[0], cluster.nodes[1]), strict=True):
        env = os.environ | {"CORQTT_TEST_ADDRESS": door(node, tenant).url_host, "CORQTT_TEST_SAME_NAMES": "1"}
        runs.append(subprocess.Popen(command, cwd=ROOT, env=env, stdout=subprocess.PIPE, text=True))
    outputs = [run.communicate()[0] for run in runs]
    print(*(output[-6000:] for output in outputs))
    assert [run.returncode for run in runs] == [0, 0, 0]
