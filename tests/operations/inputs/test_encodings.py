# SPDX-License-Identifier: Apache-2.0
"""Every kind of file may have Latin-1 comments, or be UTF-16. A value that is not UTF-8 is refused with its line."""

import subprocess

import pytest

from harness import DEADLINE, certificates
from harness.broker import binary
from harness.command_line import check
from harness.login import dashboard_command

COMMENT = "# München, 5 €\n"
SETTINGS = """
auth: {way: 1, datasource: file, conf-path: source.yml, blacklist-path: list.yml}
bridge-way: kafka
bridge-path: bridge.yml
cluster: {raft-bootstrap: true, secret-file: secret}
dashboard: {tokens-file: tokens}
mqtt: {tls: {server-cert: server.pem, server-key: server.key}}
"""
# Each has one value with the word `name`, in its first line.
FILES = {
    "c.yml": "storage-path: name" + SETTINGS,
    "source.yml": "acl: {name: 3}\nmosquitto-passwords: passwd\nmosquitto-acl: acl\npassword-hash: 0\n",
    "passwd": "name:secret\n",
    "acl": "user name\ntopic readwrite a\n",
    "list.yml": "auth: [{client: name, allow: false}]\n",
    "bridge.yml": "rules: {topics: [name]}\nkafka-options: {brokers: ['127.0.0.1:9092'], topic: events}\n",
    "secret": "a name of sixteen characters or more\n",
    "tokens": f"name:viewer:{'0' * 64}\n",
}


def check_all(folder, encoding="utf-8", newline="\n", **changed):
    pem = {name: certificates.authority().file(name).read_text() for name in ("server.pem", "server.key")}
    for name, text in {**FILES, **pem, **changed}.items():
        (folder / name).write_text(COMMENT + text, encoding=encoding, newline=newline)
    return check(folder, "--conf=c.yml", "--tls=127.0.0.1:8883")


@pytest.mark.parametrize(("encoding", "newline"), [("cp1252", "\r\n"), ("cp1252", "\r"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_all_files_mean_the_same_in_every_form(tmp_path, encoding, newline):
    status, report = check_all(tmp_path)
    assert status == 0, report
    assert check_all(tmp_path, encoding, newline) == (0, report)


@pytest.mark.parametrize("name", FILES)
def test_a_latin1_value_is_refused_with_its_file_and_line(tmp_path, name):
    status, report = check_all(tmp_path, "cp1252", **{name: FILES[name].replace("name", "näme", 1)})
    assert status == 1
    assert any(name in line and "line 2 is not UTF-8" in line for line in report.splitlines()), report


def test_the_commands_keep_a_latin1_comment(tmp_path):
    users, tokens = tmp_path / "users.yml", tmp_path / "tokens"
    users.write_text(f"{COMMENT}users:\n  ann: {{allow: false}} # gekündigt\n", encoding="cp1252")
    tokens.write_text(COMMENT, encoding="cp1252")
    subprocess.run([binary(), "passwd", users, "bob"], input=b"secret\n", check=True, timeout=DEADLINE)
    dashboard_command("token", tokens, "prometheus")
    kept = COMMENT.encode("cp1252").decode(errors="replace")
    assert all(part in users.read_text(encoding="utf-8") for part in (kept, "# gek\ufffdndigt", "bob"))
    assert tokens.read_text(encoding="utf-8").startswith(f"{kept}prometheus:metrics:")
