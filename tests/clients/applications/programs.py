# SPDX-License-Identifier: Apache-2.0
"""The programs of clients/ and Node-RED as processes. Each reports events as lines, whose first word is the kind."""

import json
import sys
from pathlib import Path

from harness import DEADLINE
from harness.broker import TARGET
from harness.ports import free_ports
from harness.transport import LOOPBACK

SOURCES = Path(__file__).parent / "clients"
# scripts/test/install.sh fills this folder.
INSTALLED = TARGET / "test-applications"
# Covers a dead node's timeout, an election and Node-RED's 15 s between attempts.
RETURN_SECONDS = DEADLINE * 2 + 15


def java(name, port, *arguments):
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{INSTALLED}/java/*:{INSTALLED}/java", name, port, *arguments]


def hivemq(port, *arguments):
    return java("Hivemq", port, *arguments)


def paho_java(port, *arguments):
    return java("Paho", port, *arguments)


def paho_java_worker(port, *arguments):
    return java("PahoWorker", port, *arguments)


def paho_python(port, *arguments):
    return [sys.executable, SOURCES / "paho_python.py", port, *arguments]


def autopaho(port, *arguments):
    return [INSTALLED / "autopaho", port, *arguments]


def mqtt_js(scenario, version, *ports):
    return ["node", INSTALLED / "node/mqttjs.js", scenario, version, *ports]


def sparkplug(role, port, *arguments):
    return [INSTALLED / "venv/bin/python", SOURCES / "sparkplug.py", role, port, *arguments]


def node_red(directory, port, version, *filters):
    """One "mqtt in" node per filter, which prints its messages and publishes them again on `out/` and their topic.

    The nodes have the values that the editor fills in, and Node-RED copies its own settings.js into the new user folder.
    """
    broker = {"broker": LOOPBACK, "port": port, "protocolVersion": version, "clientid": "", "keepalive": 60, "cleansession": True}
    flow = [
        {"id": "tab", "type": "tab"},
        {"id": "broker", "type": "mqtt-broker", **broker},
        {"id": "out", "z": "tab", "type": "mqtt out", "broker": "broker", "topic": "", "qos": "", "retain": ""},
    ]
    for at, each in enumerate(filters):
        subscription = {"topic": each, "qos": "2", "datatype": "auto-detect", "nl": False, "rap": True, "rh": 0, "inputs": 0}
        code = f"console.log(`got {each} ${{msg.topic}} ${{msg.payload}}`); msg.topic = `out/${{msg.topic}}`; return msg;"
        flow += [
            {"id": f"in{at}", "z": "tab", "type": "mqtt in", "broker": "broker", **subscription, "wires": [[f"print{at}"]]},
            {"id": f"print{at}", "z": "tab", "type": "function", "func": code, "outputs": 1, "wires": [["out"]]},
        ]
    user = directory / "node-red"
    user.mkdir()
    (user / "flows.json").write_text(json.dumps(flow))
    # Without the editor Node-RED needs no HTTP server, and without telemetry it talks to the broker only.
    offline = ["--no-telemetry", "-D", "httpAdminRoot=false", "-D", "httpNodeRoot=false", "-D", f"uiHost={LOOPBACK}"]
    return ["node", INSTALLED / "node/node_modules/node-red/red.js", "--userDir", user, "--port", *free_ports(1), *offline]
