# SPDX-License-Identifier: Apache-2.0
"""The cluster of "Go to production", and what its operator does."""

import json
import re
import socket
import ssl

from docs.machines import Machines
from docs.pages import Page
from harness import DEADLINE, Deadline
from harness.broker import ROOT

PRODUCTION = Page(ROOT / "docs/production.md").code_by_heading()["Go to production"]
OPERATIONS = Page(ROOT / "docs/operations.md").code_by_heading()
OPERATORS = "etc/corqtt/users/dashboard.json"
MESSAGES = [f"reading {number}" for number in range(20)]


class Site(Machines):
    def go_to_production(self):
        for block in PRODUCTION:
            printed = self.run(block).splitlines()
            if promised := re.findall(r"# prints: (.*)", block):
                assert printed == promised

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

    def await_users_file(self, host, text):
        deadline = Deadline("the dashboard's users are replicated")
        while json.loads((self.root(host) / OPERATORS).read_text()) != json.loads(text):
            deadline.pause()

    def add(self, number):
        blocks = OPERATIONS["Add a node"]
        self.follow(block.replace("c04", f"c0{number}").replace("10.0.0.4", f"10.0.0.{number}") for block in blocks)
