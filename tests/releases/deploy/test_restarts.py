# SPDX-License-Identifier: Apache-2.0
"""MQTT.js and paho with their default settings, behind the shipped HAProxy, through rolling restarts and crashes."""

import contextlib
import json
import os
import time
from pathlib import Path

import paho.mqtt.client as paho
import pytest

from harness import V5, V311, Deadline, unique
from harness.broker import TARGET
from harness.cluster import DEFAULT_DRAIN_DELAY
from harness.program import Program
from harness.servers.balancer import Balancer
from harness.transport import LOOPBACK
from harness.wire import opened
from releases.deploy.balanced import BalancedCluster

ROUNDS = int(os.environ.get("CORQTT_TEST_ROUNDS", "10"))
# The seconds from a crash to the restart: before the link ends, before the node is dead, and during and after the adoption.
DOWN_SECONDS = (5, 1, 11, 3, 15, 2, 9, 4, 1, 7)
# MQTT.js gives a CONNECT 30 s, and paho doubles its pause after each failure.
RETURN_SECONDS = 90
# A will is held back for `drain-timeout`, and again by the node that takes it over.
WILL_SECONDS = 90
KINDS = ("empty", "changing", "fixed")
# Five of each kind for each library, with MQTT 3.1.1 and 5.0 in turn.
DEVICES = [(f"{kind}{number}", kind, (V311, V5)[number % 2]) for kind in KINDS for number in range(5)]


class PahoDevice:
    def __init__(self, port, name, kind, version):
        self.name, self.is_up, self.refusals = name, False, []
        self._kind, self._topic = kind, f"state/{name}"
        client_id = {"empty": "", "changing": unique(), "fixed": name}[kind]
        # in MQTT 5 a session outlasts its connection only with an expiry interval
        session = {} if version == V5 else {"clean_session": kind != "fixed"}
        self._client = client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, protocol=version, **session)
        client.will_set(self._topic, "offline", qos=1, retain=True)
        client.on_connect, client.on_publish, client.on_disconnect = self._connected, self._published, self._disconnected
        lasting = paho.Properties(paho.PacketTypes.CONNECT)
        lasting.SessionExpiryInterval = 3600
        settings = {"clean_start": False, "properties": lasting} if (version, kind) == (V5, "fixed") else {}
        client.connect(LOOPBACK, port, **settings)
        client.loop_start()

    def _connected(self, client, _data, _flags, reason, _properties):
        if reason.is_failure:
            self.refusals.append(f"{self.name} {reason}")
        else:
            client.publish(self._topic, "online", qos=1, retain=True)

    def _published(self, *_):
        self.is_up = True

    def _disconnected(self, client, *_):
        self.is_up = False
        if self._kind == "changing":
            # as after a reboot; paho has no public way to change the id
            client._client_id = unique().encode()

    def close(self):
        self._client.disconnect()
        self._client.loop_stop()


def js_options(name, kind, version):
    fixed = {"clientId": name, "clean": False, "properties": {"sessionExpiryInterval": 3600}}
    return {"protocolVersion": version} | {"empty": {"clientId": ""}, "changing": {}, "fixed": fixed}[kind]


class Restarting(contextlib.ExitStack):
    """Three nodes with default timeouts and fixed ports, HAProxy, and 30 devices."""

    def start(self, directory):
        self.cluster = BalancedCluster(directory, env=DEFAULT_DRAIN_DELAY)
        self.callback(lambda: print(*(node.log_tail(25) for node in self.cluster.nodes), sep="\n"))
        self.callback(self.cluster.kill)
        self.cluster.await_votes()
        balancer = self._keep(Balancer(self.cluster.nodes, directory))
        balancer.connect()
        balancer.clients.pop().close()
        self._paho = [self._keep(PahoDevice(balancer.port, f"paho-{name}", *how)) for name, *how in DEVICES]
        self._js_devices = {f"js-{name}": js_options(f"js-{name}", *how) for name, *how in DEVICES}
        script, modules = Path(__file__).with_name("devices.js"), TARGET / "test-mqttjs/node_modules"
        self._js = self._keep(Program(["env", f"NODE_PATH={modules}", "node", script, balancer.port, json.dumps(self._js_devices)]))
        self.names = {*self._js_devices, *(device.name for device in self._paho)}
        self.await_devices()

    def _keep(self, started):
        return self.enter_context(contextlib.closing(started))

    def bring_back(self, place):
        """Returns when the next node may stop, as `corqtt ctl nodes --wait` does."""
        self.cluster.nodes[place] = self.cluster.spawn(place)
        for each in self.cluster.places:
            self.cluster.await_copies(each, RETURN_SECONDS)

    def await_devices(self):
        """Returns once each device is connected, and has had the PUBACK of its `online`."""
        deadline = Deadline("all devices are connected", RETURN_SECONDS)
        while True:
            assert self._js.events("refused") + [each for device in self._paho for each in device.refusals] == []
            latest = {line.split()[1]: line.split()[0] for line in list(self._js.lines) if line.startswith(("up ", "down "))}
            up = {name for name, state in latest.items() if state == "up"} | {each.name for each in self._paho if each.is_up}
            if up == self.names and sum(self.cluster.clients()) == len(up):
                return
            deadline.what = f"{sorted(self.names - up)} are connected"
            deadline.pause()

    def await_wills(self):
        """Returns once the cluster has no will left but those of the present connections."""
        deadline = Deadline("no will is held back", WILL_SECONDS)
        while any(node.metric("corqtt_table_rows", table="wills") != len(self.names) for node in self.cluster.nodes):
            time.sleep(min(deadline.left(), 0.5))

    def not_online(self, node):
        with contextlib.closing(opened(node)[0]) as reader:
            reader.subscribe("state/+")
            messages = [reader.expect_message() for _ in self.names]
        return sorted(message.topic for message in messages if message.payload != b"online")


@pytest.mark.full
@pytest.mark.timeout(120 + 120 * ROUNDS)
def test_all_devices_are_connected_and_online_after_rolling_restarts_and_crashes(tmp_path):
    with Restarting() as site:
        site.start(tmp_path)
        nodes = site.cluster.nodes
        for number in range(ROUNDS):
            for place in site.cluster.places:
                nodes[place].stop()
                site.bring_back(place)
            site.await_devices()
            clients = site.cluster.clients()
            victim = clients.index(max(clients))
            nodes[victim].kill()
            time.sleep(DOWN_SECONDS[number % len(DOWN_SECONDS)])
            site.bring_back(victim)
            site.await_devices()
        site.await_wills()
        site.await_devices()
        assert [site.not_online(node) for node in nodes] == [[], [], []], "all devices are connected, but some count as offline"
