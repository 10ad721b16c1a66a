# SPDX-License-Identifier: Apache-2.0
"""The package's maintainer scripts, called as dpkg calls them, on a root of their own."""

import os
import re
import subprocess

import pytest

from harness import DEADLINE
from harness.broker import ROOT, binary
from harness.http import Api
from harness.login import first_login

DROP_INS = "etc/systemd/system/corqtt.service.d"


@pytest.fixture
def root(tmp_path):
    """The service's user and its data folder seem to exist, so the scripts need no privileges."""
    (tmp_path / "var/lib/corqtt").mkdir(parents=True)
    (tmp_path / "getent").write_text("#!/bin/sh\n")
    (tmp_path / "getent").chmod(0o755)
    return tmp_path


def run(root, script, *arguments):
    env = {"DPKG_ROOT": root, "PATH": f"{root}:{os.environ['PATH']}"}
    subprocess.run(["sh", ROOT / "configs/debian" / script, *arguments], env=env, check=True, timeout=DEADLINE)


def environment(root):
    """What the drop-ins add to the service's environment."""
    text = "".join(file.read_text() for file in (root / DROP_INS).glob("*.conf"))
    return dict(re.findall(r"^Environment=(\w+)=(.*)", text, re.MULTILINE))


def test_a_new_installation_needs_a_login_on_loopback(root, spawn):
    run(root, "postinst", "configure", "")
    broker = spawn(conf=(ROOT / "configs/server.yml").read_text(), env=environment(root))
    Api(broker).request("DELETE", "/api/v1/node/c02").expect(401)
    Api(broker).request("GET", "/metrics").expect(401)
    assert first_login(broker).get("/api/v1/mqtt/config")["dashboard"]["require-login"] is True
    subprocess.run([binary(), "health", "--http={}:{}".format(*broker.http)], check=True, timeout=DEADLINE)


def test_an_upgrade_leaves_loopback_open(root):
    run(root, "postinst", "configure", "0.2.0-1")
    assert environment(root) == {}


def test_the_login_stays_required_until_a_purge(root):
    run(root, "postinst", "configure", "")
    closed = environment(root)
    for step in ("upgrade", "remove"):
        run(root, "postrm", step)
        run(root, "postinst", "configure", "0.3.0-1")
        assert environment(root) == closed != {}
    (root / DROP_INS / "own.conf").touch()
    run(root, "postrm", "purge")
    assert [file.name for file in (root / DROP_INS).iterdir()] == ["own.conf"]
