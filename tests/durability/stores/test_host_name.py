# SPDX-License-Identifier: Apache-2.0
"""Without `node-name` and `storage-path`, a broker finds its store under any host name, or does not start."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from harness import DEADLINE, V5, Deadline
from harness.broker import ExitedAtStart, SpawnedBroker, binary
from harness.cluster import NO_DRAIN_DELAY, PORTS, get, is_ready
from harness.command_line import until
from harness.ports import free_ports
from harness.sessions import resumed, sleeper

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="a host name of its own needs root"),
    pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep nothing"),
]
Start = Callable[..., SpawnedBroker]


def on_host(host: str, folder: Path) -> tuple[str, ...]:
    return ("unshare", "--uts", "sh", "-c", f'hostname {host} && cd {folder} && exec "$@"', "sh")


@pytest.fixture(autouse=True)
def _default_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CORQTT_STORAGE_WAY", raising=False)


@pytest.fixture
def start(spawn: Start, tmp_path: Path) -> Start:
    """Starts a broker in the test's folder: start(HOST, FLAG, ...)."""
    return lambda host, *flags, **settings: spawn(level="info", prefix=on_host(host, tmp_path), arguments=flags, **settings)


def folders(directory: Path) -> set[str]:
    return {path.name for path in (directory / "data").iterdir() if path.is_dir()}


@pytest.mark.parametrize(("way", "is_noted"), [("fjall", True), ("fjall", False), ("redb", False)])
def test_a_broker_keeps_its_store_under_another_host_name(start: Start, tmp_path: Path, way: str, is_noted: bool) -> None:
    broker, note = start("old", f"--storage-way={way}"), tmp_path / "data/.node-name"
    name = sleeper(broker, "t")
    broker.stop()
    assert note.read_text() == "old\n"
    if not is_noted:
        note.unlink()
    resumed(broker := start("new"), V5, name)
    broker.stop()
    assert (folders(tmp_path), note.read_text()) == ({"old"}, "old\n")


@pytest.mark.parametrize("is_noted", [True, False])
def test_a_store_that_another_broker_has_open_stops_the_start(start: Start, tmp_path: Path, is_noted: bool) -> None:
    start("old")
    until((note := tmp_path / "data/.node-name").exists, "the name is noted")
    if not is_noted:
        note.unlink()
    with pytest.raises(ExitedAtStart, match=r"data/old is in use by process \d+; .*--storage-path or --node-name"):
        start("new")
    assert folders(tmp_path) == {"old"}


def test_several_stores_stop_the_start_unless_only_one_is_unused(start: Start, tmp_path: Path) -> None:
    first, second = (start("any", f"--node-name={name}") for name in "ab")
    name = sleeper(second, "t")
    host, port = first.http
    health = subprocess.run([binary(), "health", f"--http={host}:{port}"], cwd=tmp_path, timeout=DEADLINE, check=False)
    assert health.returncode == 0
    first.stop()
    second.stop()
    with pytest.raises(ExitedAtStart, match=r"several brokers \(a, b\).*--node-name=NAME.*--node-name=new"):
        start("new")
    assert folders(tmp_path) == {"a", "b"}
    start("any", "--node-name=a")
    resumed(start("new"), V5, name)


@pytest.mark.full
def test_the_store_of_its_own_host_name_comes_before_others(start: Start, tmp_path: Path) -> None:
    for name in ("old", "new"):
        start("any", f"--node-name={name}").stop()
    start("new").stop()
    assert (tmp_path / "data/.node-name").read_text() == "new\n"


@pytest.mark.full
def test_a_setting_overrides_the_search(start: Start, tmp_path: Path) -> None:
    start("old").stop()
    start("new", "--node-name=named").stop()
    start("new", "--storage-path=elsewhere").stop()
    assert (folders(tmp_path), (tmp_path / "data/.node-name").read_text()) == ({"old", "named"}, "old\n")


@pytest.mark.full
@pytest.mark.parametrize("raft_dir", [None, "raft"])
@pytest.mark.parametrize("is_noted", [True, False])
def test_a_member_keeps_its_name_and_its_store(start: Start, tmp_path: Path, raft_dir: str | None, is_noted: bool) -> None:
    cluster = dict(zip(PORTS, free_ports(len(PORTS)), strict=True)) | {"raft-dir": raft_dir}

    def start_node(host: str, **more: str) -> SpawnedBroker:
        node, deadline = start(host, conf=yaml.safe_dump({"cluster": cluster | more}), env=NO_DRAIN_DELAY), Deadline("ready")
        while not is_ready(node):
            deadline.pause()
        return node

    node = start_node("old", **{"raft-bootstrap": "force"})
    name = sleeper(node, "t")
    node.stop()
    if not is_noted:
        (tmp_path / "data/.node-name").unlink()
    node = start_node("new")
    assert [member["name"] for member in get(node, "/cluster/ms")[1]] == ["old"]
    resumed(node, V5, name)
    assert folders(tmp_path) == {"old"}
