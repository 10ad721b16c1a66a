# SPDX-License-Identifier: Apache-2.0
"""Brokers that keep their ports and data over restarts, and the settings of a bridge between them."""

import getpass
import os
import shutil
import subprocess
import threading

import yaml

from harness import V5, V31, V311, Deadline, certificates
from harness.broker import Broker, SpawnedBroker
from harness.http import Api
from harness.ports import free_ports
from harness.transport import LOOPBACK, Endpoint, listener

SCHEMES = {"tcp": "mqtt", "mtls": "mqtts", "ws": "ws", "wss": "wss"}
PROTOCOLS = {V31: "3.1", V311: "3.1.1", V5: "5"}


def rule(topic_filter, direction="out", qos=1, **prefixes):
    return {
        "filter": topic_filter,
        "direction": direction,
        "qos": qos,
        **{f"{side}-prefix": text for side, text in prefixes.items()},
    }


def bridge(port, *rules, host=LOOPBACK, version=V5, transport="tcp", **keys):
    block = {
        "name": "hub",
        "address": f"{SCHEMES[transport]}://{host}:{port}",
        "protocol": PROTOCOLS[version],
        "topics": list(rules),
    }
    if transport in ("mtls", "wss"):
        files = {"ca-cert": "ca.pem", "client-cert": "client.pem", "client-key": "client.key"}
        block["tls"] = {key: str(certificates.authority().file(name)) for key, name in files.items()}
    return block | {key.replace("_", "-"): value for key, value in keys.items()}


def report(node, fact=lambda found: found["state"] == "connected", seconds=None):
    """The first bridge in the API, once `fact` holds of it."""
    deadline = Deadline("", seconds)
    while not fact(found := Api(node).get("/api/v1/bridges")[0]):
        deadline.what = f"the bridge changes from {found}"
        deadline.pause()
    return found


class Corqtt(Broker):
    """`bridge_port` speaks `transport`. `mqtt` are keys of that block."""

    def __init__(self, directory, transport="tcp", *, arguments=(), shards=None, **mqtt):
        port, self.bridge_port = free_ports(2)
        super().__init__(Endpoint("tcp", LOOPBACK, port))
        pairs = (("tcp", port), (transport, self.bridge_port))
        self._settings = {
            "listeners": [(kind, listener(kind) | {"address": f"{LOOPBACK}:{at}"}) for kind, at in pairs],
            "arguments": ["--storage-way=fjall", f"--storage-path={directory}", *arguments],
            "shards": shards,
        }
        self.mqtt = mqtt
        self.start()

    def start(self):
        self.spawned = SpawnedBroker(conf=yaml.safe_dump({"mqtt": self.mqtt}), level="info", **self._settings)
        self.http, self.process, self.lines = self.spawned.http, self.spawned.process, self.spawned.lines

    def set_bridges(self, *bridges):
        self.mqtt["bridges"] = list(bridges)
        set_bridges(self.spawned, *bridges)

    def stop(self):
        self.spawned.stop()

    def kill(self):
        self.spawned.kill()


def set_bridges(spawned, *bridges):
    settings = yaml.safe_load(spawned.conf.read_text())
    settings["mqtt"]["bridges"] = list(bridges)
    spawned.conf.write_text(yaml.safe_dump(settings))
    mark = spawned.log_mark()
    spawned.reload()
    spawned.await_line("bridges read again", since=mark)


class Mosquitto(Broker):
    """As `Corqtt`. `lines` go into mosquitto.conf behind the listener on `bridge_port`."""

    def __init__(self, directory, transport="tcp", lines=()):
        port, self.bridge_port = free_ports(2)
        super().__init__(Endpoint("tcp", LOOPBACK, port))
        directory.mkdir()
        file = certificates.authority().file
        layer = {
            "mtls": [
                f"cafile {file('ca.pem')}",
                f"certfile {file('server.pem')}",
                f"keyfile {file('server.key')}",
                "require_certificate true",
            ],
            "ws": ["protocol websockets", "socket_domain ipv4"],
        }
        self._conf = directory / "mosquitto.conf"
        general = [f"user {getpass.getuser()}", "allow_anonymous true", "max_queued_messages 1000000", "set_tcp_nodelay true"]
        general += ["persistence true", f"persistence_location {directory}/"]
        listeners = [f"listener {port} {LOOPBACK}", f"listener {self.bridge_port} {LOOPBACK}", *layer.get(transport, [])]
        self._conf.write_text("\n".join([*general, *listeners, *lines, ""]))
        self.start()

    def start(self):
        program = shutil.which("mosquitto", path=f"{os.environ['PATH']}:/usr/sbin")
        self.process = subprocess.Popen([program, "-c", self._conf], stderr=subprocess.PIPE, text=True)
        for line in self.process.stderr:
            self.lines.append(line)
            if line.endswith(" running\n"):
                threading.Thread(target=self.lines.extend, args=(self.process.stderr,), daemon=True).start()
                return
        raise AssertionError(self.log_tail())

    def stop(self):
        self.process.terminate()
        self.process.wait()
