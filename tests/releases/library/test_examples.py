# SPDX-License-Identifier: Apache-2.0
"""The examples that are brokers, with mosquitto's clients. `cargo test` runs the third."""

import subprocess

import pytest

from harness import V5
from harness.broker import ROOT, TARGET
from harness.wire import opened

EXAMPLES = TARGET / "ci/examples"


def mosquitto_pub(broker, *words):
    command = ["mosquitto_pub", "-V", "5", "-q", "1", "-h", broker.host, "-p", str(broker.port), *words]
    return subprocess.run(command, capture_output=True, text=True, check=False).stderr


@pytest.mark.parametrize("name", ["in_a_test", "own_login", "validate_json"])
def test_an_example_is_short(name):
    assert len((ROOT / f"examples/{name}.rs").read_text().splitlines()) <= 60


def test_own_login(spawn, tmp_path):
    (tmp_path / "d1").write_text("secret")
    broker = spawn(program=EXAMPLES / "own_login", env={"KEYS": str(tmp_path)})
    assert mosquitto_pub(broker, "-u", "d1", "-P", "secret", "-t", "devices/d1/state", "-m", "on") == ""
    assert "Not authorized" in mosquitto_pub(broker, "-u", "d1", "-P", "secret", "-t", "devices/d2/state", "-m", "on")
    for login in ([], ["-u", "d1", "-P", "wrong"], ["-u", "d2", "-P", "secret"], ["-u", f"../{tmp_path.name}/d1", "-P", "secret"]):
        assert "Bad User Name or Password" in mosquitto_pub(broker, *login, "-t", "devices/d1/state", "-m", "on")


def test_validate_json(spawn):
    broker = spawn(program=EXAMPLES / "validate_json")
    subscriber, _ = opened(broker, V5)
    subscriber.subscribe("#", 1)
    assert "Payload format invalid" in mosquitto_pub(broker, "-t", "readings/a", "-m", "oops")
    assert mosquitto_pub(broker, "-t", "readings/a", "-m", '{ "celsius": 21 }') == ""
    assert mosquitto_pub(broker, "-t", "other", "-m", "oops") == ""
    assert [subscriber.expect_message().payload for _ in range(2)] == [b'{"celsius":21}', b"oops"]
    subscriber.close()


def test_a_binary_with_hooks_has_the_commands():
    checked = subprocess.run([EXAMPLES / "own_login", "--check"], capture_output=True, text=True, check=True)
    assert "the hook authenticate" in checked.stdout
    assert subprocess.run([EXAMPLES / "own_login", "--no-such-flag"], capture_output=True, check=False).returncode == 2
    subprocess.run([EXAMPLES / "own_login", "ctl", "--help"], capture_output=True, check=True)
