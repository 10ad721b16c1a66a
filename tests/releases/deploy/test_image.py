# SPDX-License-Identifier: Apache-2.0
"""The Dockerfile and the compose file."""

import json
import os
import subprocess
import sys
from pathlib import Path

from harness.broker import ROOT
from harness.containers import DOCKERFILE, Image

LOGIN = ("-u", "ann", "-P", "secret")


def compose():
    env = {name: value for name, value in os.environ.items() if not name.startswith("CORQTT_")}
    command = ["docker-compose", "--file", DOCKERFILE.with_name("compose.yml"), "config", "--format=json"]
    return json.loads(subprocess.run(command, env=env, check=True, stdout=subprocess.PIPE).stdout)


def add_user(container, file):
    added = container.run("/usr/bin/corqtt", "passwd", file, "ann", "--hash=scram", "--acl", "#=3", stdin="secret\n")
    assert added.returncode == 0, added.stderr


def test_hadolint_passes():
    subprocess.run([Path(sys.executable).with_name("hadolint"), DOCKERFILE], check=True)


def test_the_dockerfile_copies_files_that_exist():
    sources = [words[0] for words in Image().copies if not words[0].startswith("--from")]
    assert sources
    assert [source for source in sources if not any(ROOT.glob(source))] == []


def test_the_image_starts_closed_and_keeps_its_data_under_another_host_name(site):
    mounts = {volume: site.volume("data") for volume in Image().volumes}
    first = site.start(0, hostname="3f2a9c", mounts=mounts)
    first.await_log("server started")
    (hint,) = (line for line in first.log.splitlines() if "no users" in line)
    assert "corqtt passwd /data/users.yml" in hint and "CORQTT_AUTH_WAY=anonymous" in hint
    assert not site.publish(first, "kept")
    assert first.run(*first.image.health_check).returncode == 0

    add_user(first, "/data/users.yml")
    first.until(lambda: site.publish(first, "kept", *LOGIN), "the new user gets in")
    assert not site.publish(first, "kept")
    assert first.stop() == 0
    unhealthy = first.run(*first.image.health_check)
    assert (unhealthy.returncode, "no broker answers at 127.0.0.1:8080" in unhealthy.stderr) == (1, True)

    second = site.start(0, hostname="b71e04", mounts=mounts, env={"CORQTT_AUTH_WAY": "anonymous"})
    second.await_log("server started")
    assert site.receives(second, "kept")


def test_a_node_without_its_cluster_is_healthy_but_not_ready(site):
    node = site.start(0, hostname="alone", mounts={"/data": site.volume("data")}, env={"CORQTT_MEMBERS": "127.0.0.1:7947"})
    node.await_log("local member")
    node.until(lambda: node.run(*node.image.health_check).returncode == 0, "the health check passes")
    ready = node.run(*node.image.health_check, "--ready")
    assert (ready.returncode, "503" in ready.stderr) == (1, True)


def test_compose_accepts_its_file():
    services = compose()["services"].values()
    assert [service["read_only"] for service in services] == [True] * 3
    assert all(service["environment"]["CORQTT_BIND_IP"] == service["networks"]["cluster"]["ipv4_address"] for service in services)
