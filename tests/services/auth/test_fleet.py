# SPDX-License-Identifier: Apache-2.0
"""A fleet of MQTT.js devices with generated passwords and default settings. CORQTT_TEST_DEVICES gives its size."""

import contextlib
import json
import os
import secrets
import time
from pathlib import Path

import pytest
import yaml

from harness.auth.deployment import killed
from harness.auth.nodes import USERS
from harness.auth.sources import RedisSource
from harness.broker import TARGET
from harness.login import bearer, dashboard_command
from harness.ports import free_ports
from harness.program import Program
from harness.transport import LOOPBACK, listener
from harness.waiting import await_fact

pytestmark = pytest.mark.full

DEVICES = int(os.environ.get("CORQTT_TEST_DEVICES", "500"))
RETURN_SECONDS = 30


def test_a_fleet_returns_after_a_restart_and_a_change_disconnects_one_device(spawn, tmp_path):
    token = dashboard_command("token", tmp_path / "tokens", "test", "--role=admin")
    [port], passwords = free_ports(1), {f"device-{number}": secrets.token_hex(16) for number in range(DEVICES)}
    (tmp_path / "devices.json").write_text(json.dumps(passwords))
    auth = {"way": 1, "datasource": "redis", "conf-path": str(tmp_path / "redis.yml")}
    conf = yaml.safe_dump({"auth": auth, "dashboard": {"tokens-file": str(tmp_path / "tokens")}})

    def start():
        return spawn(conf=conf, listeners=[("tcp", listener("tcp") | {"address": f"{LOOPBACK}:{port}"})], level="info")

    with contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(RedisSource(tmp_path)))
        (tmp_path / "redis.yml").write_text(yaml.safe_dump(source.settings | {"password-hash": "auto", "hash-key": None}))
        api = bearer(broker := start(), token)
        for name, password in passwords.items():
            api.post(USERS, {"username": name, "password": password, "generated": True, "allow": True})
        node = ["env", f"NODE_PATH={TARGET / 'test-mqttjs/node_modules'}", "node", Path(__file__).with_name("fleet.js")]
        fleet = stack.enter_context(contextlib.closing(Program([*node, port, tmp_path / "devices.json"])))
        fleet.until(lambda: "all" in fleet.lines, "the fleet is connected", 2 * RETURN_SECONDS)

        def restart_and_return(meanwhile):
            nonlocal broker
            broker.stop()
            fleet.lines.clear()
            began = time.monotonic()
            with meanwhile():
                broker = start()
            fleet.until(lambda: "all" in fleet.lines[-1:], "the fleet is back", RETURN_SECONDS)
            assert fleet.events("refused") == []
            return time.monotonic() - began

        seconds = restart_and_return(contextlib.nullcontext)
        print(f"{DEVICES} devices are connected {seconds:.1f} s after the restart")
        assert seconds <= RETURN_SECONDS

        @contextlib.contextmanager
        def outage():
            with killed(source.server):
                yield
                await_fact(lambda: broker.metric("corqtt_auth_logins_total", result="unavailable") >= DEVICES, "logins fail")

        restart_and_return(outage)

        fleet.lines.clear()
        bearer(broker, token).put(f"{USERS}/device-0", {"password": secrets.token_hex(16), "generated": True})
        assert fleet.expect("refused") == ["device-0"]
        assert fleet.events("down") == ["device-0"]
