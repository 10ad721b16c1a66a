# SPDX-License-Identifier: Apache-2.0
"""`corqtt dashboard` on the broker's own users file, and on files that no broker reads."""

import os
import subprocess
from pathlib import Path

from harness import DEADLINE
from harness.broker import ROOT, binary
from harness.login import PASSWORD, first_login, log_in
from harness.manual.pages import Page


def shell(command, folder, password=PASSWORD):
    script = f'corqtt() {{ "$PROGRAM" "$@"; }}; {command}'
    env = {**os.environ, "PROGRAM": Path(binary()).resolve()}
    return subprocess.run(
        ["sh", "-c", script], cwd=folder, env=env, input=password, capture_output=True, text=True, check=True, timeout=DEADLINE
    )


def test_the_reset_of_the_manual_works_as_written(spawn):
    command = next(block.content for block in Page(ROOT / "docs/dashboard.md").code_blocks() if 'passwd "data/' in block.content)
    broker = spawn()
    first_login(broker)
    done = shell(command, broker.directory, "another password")
    assert (done.stdout.split()[0], done.stderr) == ("wrote", "")
    mark = broker.log_mark()
    broker.reload()
    broker.await_line("users", "of=", since=mark)
    log_in(broker, password="another password")


def test_a_file_in_no_brokers_folder_is_warned_of_each_time(tmp_path):
    for verb in ("created", "wrote"):
        done = shell("corqtt dashboard passwd data/mistyped/dashboard/users.json admin", tmp_path)
        assert done.stdout == f"{verb} data/mistyped/dashboard/users.json\n"
        assert "warning" in done.stderr and "storage-path" in done.stderr


def test_files_made_before_the_first_start_are_warned_of_and_work(spawn, tmp_path):
    assert "dashboard.users-file" in shell("corqtt dashboard passwd users.json ann", tmp_path).stderr
    assert shell("corqtt dashboard passwd users.json bob", tmp_path).stderr == ""
    done = shell("corqtt dashboard token tokens script", tmp_path)
    assert "dashboard.tokens-file" in done.stderr and len(done.stdout.split()) == 1
    log_in(spawn(conf=f"dashboard: {{users-file: {tmp_path}/users.json}}"), "ann")
