# SPDX-License-Identifier: Apache-2.0
"""Users files that the broker cannot write, as in a Kubernetes Secret: each change counts, even one that goes back."""

import contextlib
import os
import subprocess

import pytest
import yaml

from harness import DEADLINE, V5, unique
from harness.auth.deployment import ACCEPTED, SOURCE
from harness.auth.nodes import Nodes
from harness.auth.sources import passwd
from harness.broker import binary
from harness.login import PASSWORD, dashboard_command, try_login
from harness.sessions import attempt

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a read-only mount needs root")

LOGINS = [("ann", "first"), ("ann", "second"), ("bob", "first"), ("carol", "first")]
FIRST, SECOND = [True, False, True, False], [False, True, False, True]


def read_only(folder):
    """Runs a command that may not write there."""
    return ("unshare", "--mount", "sh", "-c", 'mount -o bind,ro "$0" "$0" && exec "$@"', str(folder))


class ReadOnlyNodes(Nodes):
    def spawn(self, place):
        return super().spawn(place, prefix=read_only(self.file(place).parent))

    def deliver(self, text, *places):
        for place in places:
            self.file(place).write_text(text)
            self.reload(place)

    def expect(self, admitted, *places):
        for place in places:
            for login, is_admitted in zip(LOGINS, admitted, strict=True):
                self.await_one(place, *login, admit=is_admitted)


@pytest.fixture
def nodes(tmp_path):
    with contextlib.closing(ReadOnlyNodes(tmp_path, {"ann": "first", "bob": "first"})) as nodes:
        (second := tmp_path / "second.yml").write_text(nodes.first_text)
        for arguments, password in ((["ann"], "second"), (["bob", "--delete"], ""), (["carol", "--acl=#=3"], "first")):
            assert passwd(second, *arguments, password=password).returncode == 0
        nodes.second_text = second.read_text()
        yield nodes


@pytest.mark.full
def test_a_rollback_applies_and_a_node_that_has_missed_it_undoes_nothing(nodes):
    nodes.expect(FIRST, 2)
    nodes[2].stop()
    nodes.deliver(nodes.second_text, 0, 1)
    nodes.expect(SECOND, 0, 1)
    nodes.deliver(nodes.first_text, 0)
    nodes.expect(FIRST, 0, 1)
    # node 1 still has the second file, and node 2 returns with it
    nodes.reload(1)
    nodes.file(2).write_text(nodes.second_text)
    nodes.start_again(2)
    nodes[2].await_line("an edit of the users file is ignored")
    nodes.expect(FIRST, 2, 1, 0)


@pytest.mark.full
def test_a_rollback_applies_at_a_restart_and_unchanged_files_undo_nothing(nodes):
    for text, admitted in ((nodes.second_text, SECOND), (nodes.first_text, FIRST), (nodes.second_text, SECOND)):
        nodes[2].stop()
        nodes.file(2).write_text(text)
        nodes.start_again(2)
        nodes.expect(admitted, 2, 1, 0)
    nodes[0].stop()
    nodes.start_again(0)
    nodes.join(nodes.first_text)
    nodes.expect(SECOND, 3, 0, 1, 2)


@pytest.fixture
def users_of_init(tmp_path):
    subprocess.run([binary(), "init", tmp_path / "site", "c01=127.0.0.1"], check=True, capture_output=True, timeout=DEADLINE)
    return tmp_path / "site/c01/users"


def test_a_single_broker_goes_back_to_the_file_of_init(spawn, users_of_init):
    file = users_of_init / "mqtt.yml"
    first = file.read_text()
    conf = yaml.safe_dump({"auth": {"way": 1, "datasource": "file", "conf-path": str(file)}})
    broker = spawn(conf=conf, prefix=read_only(file.parent))

    def admits_ann():
        mark = broker.log_mark()
        broker.reload()
        broker.await_line(SOURCE, "of=auth", since=mark)
        wire, connack = attempt(broker, V5, unique("c"), username="ann", password=b"first", clean=True, block=None)
        wire.close()
        return connack.reason == ACCEPTED

    assert passwd(file, "ann", password="first").returncode == 0
    assert admits_ann()
    file.write_text(first)
    assert not admits_ann()


@pytest.mark.parametrize("restarts", [False, True], ids=["reload", "restart"])
def test_the_dashboards_users_go_back_to_the_file_of_init(spawn, tmp_path, users_of_init, restarts):
    file = users_of_init / "dashboard.json"
    first, first_password = file.read_text(), (tmp_path / "site/admin.password").read_text().strip()
    conf = yaml.safe_dump({"dashboard": {"users-file": str(file)}})

    def start():
        return spawn(conf=conf, arguments=[f"--storage-path={tmp_path / 'store'}"], prefix=read_only(file.parent))

    def admitted():
        logins = [("admin", first_password), ("admin", PASSWORD), ("ann", PASSWORD)]
        return [try_login(broker, *login).status == 200 for login in logins]

    def apply():
        if restarts:
            broker.stop()
            return start()
        mark = broker.log_mark()
        broker.reload()
        broker.await_line("users", "of=dashboard", since=mark)
        return broker

    broker = start()
    for name in ("admin", "ann"):
        dashboard_command("passwd", file, name, stdin=PASSWORD)
    broker = apply()
    assert admitted() == [False, True, True]
    file.write_text(first)
    broker = apply()
    assert admitted() == [True, False, False]
