# SPDX-License-Identifier: Apache-2.0
"""The programs of clients/ and Node-RED as processes. Each reports events as lines, whose first word is the kind."""

import json
import subprocess
import sys
import threading
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.broker import TARGET
from harness.ports import free_ports
from harness.transport import LOOPBACK

SOURCES = Path(__file__).parent / "clients"
# scripts/test/install.sh fills this folder.
INSTALLED = TARGET / "test-applications"
# Covers a dead node's timeout, an election and Node-RED's 15 s between attempts.
RETURN_SECONDS = DEADLINE * 2 + 15


class Program:
    def __init__(self, command):
        self.lines, self._changed, self._ended = [], threading.Condition(), False
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = subprocess.Popen([str(word) for word in command], text=True, **pipes)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        for line in self.process.stdout:
            with self._changed:
                self.lines.append(line.rstrip("\n"))
                self._changed.notify_all()
        with self._changed:
            self._ended = True
            self._changed.notify_all()

    def events(self, kind):
        """The rest of each line that begins with these words."""
        return [line[len(kind) + 1 :] for line in list(self.lines) if f"{line} ".startswith(f"{kind} ")]

    def until(self, fact, what, seconds=None):
        deadline = Deadline(what, seconds)
        with self._changed:
            while not fact():
                assert not self._ended, f"the program ended before: {what}"
                self._changed.wait(deadline.left())

    def expect(self, kind, count=1, seconds=None):
        self.until(lambda: len(self.events(kind)) >= count, f"{count} of `{kind}`", seconds)
        return self.events(kind)

    def tell(self, line):
        print(line, file=self.process.stdin, flush=True)

    def close(self):
        self.process.kill()
        self.process.wait()
        self._reader.join(DEADLINE)
        self.process.stdin.close()
        self.process.stdout.close()
        # pytest shows it if the test has failed
        print(f"--- {' '.join(self.process.args)}: {len(self.lines)} lines", *self.lines[-60:], sep="\n")


def java(name, port, *arguments):
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{INSTALLED}/java/*:{INSTALLED}/java", name, port, *arguments]


def hivemq(port, *arguments):
    return java("Hivemq", port, *arguments)


def paho_java(port, *arguments):
    return java("Paho", port, *arguments)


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
