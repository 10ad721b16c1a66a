# SPDX-License-Identifier: Apache-2.0
"""A broker gets a second auth source, and its first one moves from `auth.datasource` into `auth.sources`."""

import contextlib

import pytest
import yaml

from harness import V311
from harness.command_line import check
from harness.sessions import admitted, attempt, leave, resumed
from harness.site import Site

PUMP = {"username": "pump", "password": b"pw"}
ADVICE = "give it name: default"


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.full)])
def test_the_check_and_the_refusal_ask_for_the_name_that_keeps_the_sessions(tmp_path, size):
    for name, user in (*((f"users{place}", "pump") for place in range(size)), ("staff", "ann")):
        users = {"password-hash": 0, "users": {user: {"password": "pw", "acl": {"orders": "readwrite"}}}}
        (tmp_path / f"{name}.yml").write_text(yaml.safe_dump(users))

    class Growing(Site):
        first_name = None

        def settings_of(self, place):
            first, second = ({"datasource": "file", "conf-path": str(tmp_path / f"{it}.yml")} for it in (f"users{place}", "staff"))
            if self.first_name is None:
                return {"auth": {"way": "username", **first}}
            return {"auth": {"sources": [first | {"name": self.first_name}, second | {"name": "staff"}]}}

        def report(self):
            (tmp_path / "corqtt.yml").write_text(yaml.safe_dump(self.settings_of(0)))
            return check(tmp_path, "--conf=corqtt.yml")[1]

    with Growing(tmp_path / "site", size) as site:
        assert ADVICE not in site.report()
        device, _ = admitted(site.nodes[0], V311, "pump", **PUMP)
        device.subscribe("orders", 1)
        leave(device)
        sender, _ = admitted(site.nodes[0], V311, "sender", **PUMP)
        sender.publish("orders", b"queued", qos=1)
        leave(sender)

        site.first_name = "devices"
        assert ADVICE in site.report()
        site.restart("stop")
        for node in site.nodes:
            device, connack = attempt(node, V311, "pump", **PUMP)
            device.close()
            assert connack.reason == 5
            node.await_line("client=pump", "another name of its auth source", "the name default")

        site.first_name = "default"
        assert ADVICE not in site.report()
        site.restart("stop")
        with contextlib.closing(resumed(site.nodes[-1], V311, "pump", **PUMP)) as device:
            assert device.expect_message().payload == b"queued"
