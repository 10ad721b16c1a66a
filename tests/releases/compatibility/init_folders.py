# SPDX-License-Identifier: Apache-2.0
"""The folders that `corqtt init` writes for a broker and for a cluster, and the login that `corqtt ctl` saves.

Their keys and passwords protect nothing. Fixtures are written once, so the names here must not change.
"""

import contextlib
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness import DEADLINE, V5
from harness.backup import corqtt
from harness.broker import binary
from harness.ctl import Ctl
from harness.init_command import files, init, names
from harness.init_command import verify as verify_chain
from harness.ports import free_ports
from harness.releases.archives import RELEASE_0_4
from harness.transport import LOOPBACK
from harness.wire import Wire

ARCHIVE = "site.tar.xz"
NODES = {"a": "10.0.0.1", "b": "b.example.org", "c": "fd00::3"}
SHARED_NAME = "mqtt.example.org"
# The certificates last about as long as their CA.
DAYS = "--days=7000"
LOGINS = ".config/corqtt/ctl.json"
CONTEXT = "home"


@contextlib.contextmanager
def running(folder: Path) -> Iterator[tuple[int, str]]:
    """The single broker, with free ports in a copy of its settings. Gives its MQTT port and its URL before it listens."""
    (mqtt, http), node = free_ports(2), folder / "single/only"
    conf = node / "free-ports.yml"
    conf.write_text((node / "corqtt.yml").read_text().replace(":8883", f":{mqtt}").replace(":8080", f":{http}"))
    with subprocess.Popen([binary(), f"--conf={conf}", "--shards=1"], cwd=folder, env={}, stdin=subprocess.DEVNULL) as broker:
        try:
            yield mqtt, f"https://{LOOPBACK}:{http}"
        finally:
            broker.kill()
            conf.unlink()


def log_in(folder: Path, home: Path, url: str, *more: str) -> None:
    password = (folder / "single/admin.password").read_text()
    flags = (f"--url={url}", f"--ca-cert={folder}/single/ca.pem", "--wait", f"--timeout={DEADLINE:.0f}s")
    Ctl(home, *flags).run("login", *more, stdin=password)


def saved_values(home: Path) -> dict[str, str]:
    """What a login has of its run: the port is free only then, and the token lasts a day."""
    ((url, login),) = yaml.safe_load((home / LOGINS).read_text())["by_url"].items()
    return {"<url>": url, "<token>": login["token"], "<ca-cert>": login["ca_cert"]}


def write(folder: Path) -> None:
    folder.mkdir()
    init(folder / "cluster", *(f"{name}={address}" for name, address in NODES.items()), f"--name={SHARED_NAME}", DAYS)
    init(folder / "single", f"only={LOOPBACK}", DAYS)
    with running(folder) as (_, url):
        log_in(folder, folder, url, f"--context={CONTEXT}")
    shutil.rmtree(folder / "data")
    text = (folder / LOGINS).read_text()
    for placeholder, value in saved_values(folder).items():
        text = text.replace(value, placeholder)
    (folder / LOGINS).write_text(text)


def verify_single(release: Path, folder: Path) -> None:
    with running(folder) as (port, url):
        log_in(folder, folder / "now", url)
        text = (folder / LOGINS).read_text()
        for placeholder, value in saved_values(folder / "now").items():
            text = text.replace(placeholder, value)
        (folder / LOGINS).write_text(text)
        assert [user["username"] for user in Ctl(folder).json("users")] == ["app"]
        if release != RELEASE_0_4:
            assert Ctl(folder, f"--context={CONTEXT}").json("users") == Ctl(folder).json("users")

        context = ssl.create_default_context(cafile=folder / "single/ca.pem")
        secured = context.wrap_socket(socket.create_connection((LOOPBACK, port), DEADLINE), server_hostname=LOOPBACK)
        with contextlib.closing(Wire(None, V5, secured)) as wire:
            wire.connect(username="app", password=(folder / "single/mqtt.password").read_bytes().strip())
            assert wire.publish("any/topic", qos=1).reason < 0x80


def verify_cluster(site: Path) -> None:
    before = files(site)
    corqtt("--check", f"--conf={site}/a/corqtt.yml")
    init(site, "d=10.0.0.4", "--renew")
    after = files(site)
    renewed = {f"{node}/server.{ending}" for node in NODES for ending in ("pem", "key")}
    assert {name for name in before if before[name] != after[name]} == {"init.json"} | renewed
    for name in ("ca.pem", "cluster-secret", "users/mqtt.yml", "users/dashboard.json"):
        assert after[f"d/{name}"] == before[f"a/{name}"]
    members = yaml.safe_load(after["d/corqtt.yml"])["cluster"]["members"]
    assert members == ["10.0.0.1:7946", "b.example.org:7946", "[fd00::3]:7946", "10.0.0.4:7946"]
    for node, address in (NODES | {"d": "10.0.0.4"}).items():
        assert names(after[f"{node}/server.pem"])[:2] == [address, SHARED_NAME]
        verify_chain(site, node)
