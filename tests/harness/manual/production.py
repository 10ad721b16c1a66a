# SPDX-License-Identifier: Apache-2.0
"""The cluster of "Go to production", and what its operator does."""

import contextlib
import json
import re
import socket
import ssl

import yaml

from harness import DEADLINE, V5, Deadline
from harness.broker import ROOT
from harness.manual.examples import Examples
from harness.manual.machines import Machines
from harness.manual.pages import Page
from harness.wire import CONNACK, Wire, connect

STEPS = Examples("production.md")["Go to production"]
PRODUCTION = [block.code() for block in STEPS]
OPERATIONS = Page(ROOT / "docs/operations.md").code_by_heading()
OPERATORS = "etc/corqtt/users/dashboard.json"
MESSAGES = [f"reading {number}" for number in range(20)]


class Production(Machines):
    def go_to_production(self, init_flags=""):
        init, *later = STEPS
        # with other flags, init may print other text
        self.terminal.run(f"{init.code().strip()} {init_flags}" if init_flags else init)
        for block in later:
            self.terminal.run(block)

    def follow(self, blocks):
        for block in blocks:
            self.run(block)

    def ctl(self, words):
        return json.loads(self.run(f"corqtt ctl --json {words}"))

    def nodes(self):
        return {node["name"]: node for node in self.ctl("nodes")}

    def mqtt(self, program, host, words):
        login = '--cafile site/ca.pem -u app -P "$(cat site/mqtt.password)"'
        return self.run(f"mosquitto_{program} -h 10.0.0.{host} -p 8883 {login} -q 1 -t readings {words}")

    def queue_messages(self, host):
        """For a session on that server."""
        self.mqtt("sub", host, "-i archive -c -E")
        (self.home / "messages").write_text("\n".join(MESSAGES) + "\n")
        self.mqtt("pub", host, "-l < messages")

    def expect_messages(self, host):
        deadline = Deadline("the session is adopted", DEADLINE * 2)
        while not json.loads(self.run("corqtt ctl --json clients archive || [ $? = 7 ]")):
            deadline.pause()
        assert self.mqtt("sub", host, f"-i archive -c -C {len(MESSAGES)} -W {DEADLINE:.0f}").splitlines() == MESSAGES

    def tls(self, host, port=8883):
        context = ssl.create_default_context(cafile=self.home / "site/ca.pem")
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        with self.at_operator():
            return context.wrap_socket(
                socket.create_connection((f"10.0.0.{host}", port), DEADLINE), server_hostname=f"10.0.0.{host}"
            )

    def client(self, host, client_id, version=V5, user="app", password="site/mqtt.password", **settings):
        """A connection whose CONNECT is answered. The answer is its `connack`."""
        wire = self.enter_context(contextlib.closing(Wire(None, version, self.tls(host))))
        wire.send(connect(version, client_id, username=user, password=(self.home / password).read_bytes().strip(), **settings))
        wire.connack = wire.expect(CONNACK)
        return wire

    def logs_in(self, host, user):
        """With the password in the file USER.password."""
        wire = self.client(host, f"try-{user}", user=user, password=f"{user}.password")
        wire.close()
        return wire.connack.reason == 0

    def problems(self):
        """The lines of `ctl status` that make it fail."""
        status = json.loads(self.run("corqtt ctl --json status || [ $? = 1 ]"))
        lines = [f"{node['node']}: {text}" for node in status["nodes"] for text in node["problems"]]
        assert status["ok"] == (not lines)
        return lines

    def await_problem(self, pattern, meanwhile=lambda: None, seconds=DEADLINE * 2):
        deadline = Deadline(pattern, seconds)
        while not (found := [line for line in self.problems() if re.search(pattern, line)]):
            deadline.what = f"{pattern} is among {self.problems()}"
            meanwhile()
            deadline.pause()
        print(*found, sep="\n")
        return found[0]

    def edit(self, path, text):
        """Merges YAML into a settings file, and replaces the file as many editors do."""

        def merged(old, new):
            if isinstance(old, dict) and isinstance(new, dict):
                return old | {key: merged(old.get(key), value) for key, value in new.items()}
            return new

        path = self.home / path
        text = yaml.safe_dump(merged(yaml.safe_load(path.read_text()), yaml.safe_load(text)))
        path.unlink()
        path.write_text(text)

    def await_users_file(self, host, text):
        def users(text):
            return [{**user, "checksum": None} for user in json.loads(text)]

        deadline = Deadline("the dashboard's users are replicated")
        while users((self.root(host) / OPERATORS).read_text()) != users(text):
            deadline.pause()

    def add(self, number):
        blocks = OPERATIONS["Add a node"]
        self.follow(block.replace("c04", f"c0{number}").replace("10.0.0.4", f"10.0.0.{number}") for block in blocks)
