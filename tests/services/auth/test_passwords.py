# SPDX-License-Identifier: Apache-2.0
"""Many logins with slow hashes: what is checked once, what is remembered, whose turn it is, and generated secrets."""

import contextlib
import os
import re
import select
import subprocess

import pytest
import yaml

from harness import DEADLINE, V5, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, outcome
from harness.auth.sources import Settings, passwd
from harness.broker import binary
from harness.wire import CONNACK, Wire, connect

# a hash that takes minutes: a login that needs it is never answered in a test
ENDLESS = "$2b$24$" + "." * 53


def users_file(open_site, tmp_path, passwords, more=None):
    """A broker whose users were made by `corqtt passwd`."""
    file = tmp_path / "made.yml"
    for name, password in passwords.items():
        assert passwd(file, name, "--acl", "#=3", password=password).returncode == 0
    return open_site(Settings("file", yaml.safe_load(file.read_text())), more)


def begin(stack, site, logins, source=None):
    wires = [stack.enter_context(contextlib.closing(Wire(site.broker, V5, source=source))) for _ in logins]
    for wire, (name, password) in zip(wires, logins, strict=True):
        wire.send(connect(V5, unique("c"), username=name, password=password.encode()))
    return wires


def hashing_ns(site):
    """CPU time of the threads that hash."""
    tasks = [f"/proc/{site.broker.process.pid}/task/{task}" for task in os.listdir(f"/proc/{site.broker.process.pid}/task")]
    total = 0
    for task in tasks:
        with contextlib.suppress(FileNotFoundError), open(f"{task}/comm") as name, open(f"{task}/schedstat") as times:
            total += int(times.read().split()[0]) if name.read().strip() == "auth-hash" else 0
    return total


def cost(site, logins):
    """The reason codes of logins that arrive together, and the CPU time of their hashes."""
    with contextlib.ExitStack() as stack:
        before = hashing_ns(site)
        reasons = [outcome(wire) for wire in begin(stack, site, logins)]
        return reasons, hashing_ns(site) - before


def test_a_right_password_is_hashed_once_and_every_other_each_time(open_site, tmp_path):
    site = users_file(open_site, tmp_path, {"fleet": "secret"})
    _, one_hash = cost(site, [("fleet", "wrong")])
    for _ in range(2):
        reasons, spent = cost(site, [("fleet", "secret")] * 200)
        assert set(reasons) == {ACCEPTED} and spent < 10 * one_hash
        site.reload()
    assert spent < one_hash / 10
    # the decoy of an unknown user is the hash of "secret"
    for login in (("fleet", "wrong"), ("nobody", "secret")):
        reasons, spent = cost(site, [login] * 12)
        assert set(reasons) == {BAD_LOGIN} and spent > 3 * one_hash


def test_a_remembered_password_ends_with_its_hash_and_its_user(open_site, tmp_path):
    site = users_file(open_site, tmp_path, {"ann": "old"})
    assert site.login(("ann", "old")) == ACCEPTED
    assert passwd(site.file, "ann", password="new").returncode == 0
    site.reload()
    assert [site.login(("ann", password)) for password in ("old", "new")] == [BAD_LOGIN, ACCEPTED]
    site.file.write_text(site.file.read_text().replace("    password:", "    allow: false\n    password:"))
    site.reload()
    assert site.login(("ann", "new")) == BAD_LOGIN


@pytest.mark.parametrize(
    ("source", "name"),
    [("127.0.0.2", "ann"), ("127.0.0.1", "bob"), ("127.0.0.1", "nobody{}")],
    ids=["another address", "another user", "unknown users"],
)
def test_a_right_password_overtakes_a_flood_of_wrong_ones(open_site, tmp_path, source, name):
    site = users_file(open_site, tmp_path, {"ann": "secret", "bob": "secret"})
    with contextlib.ExitStack() as stack:
        flood = begin(stack, site, [(name.format(number), f"guess{number}") for number in range(400)], source)
        # the shards read these connections in any order, so the first one may be last in the queue
        wires = {wire.socket: wire for wire in flood}
        (first, *_), _, _ = select.select(wires, [], [], DEADLINE)
        assert wires[first].expect(CONNACK).reason == BAD_LOGIN
        assert site.login(("ann", "secret")) == ACCEPTED
        answered, _, _ = select.select(wires, [], [], 0)
        assert len(answered) < len(flood) / 2


def test_a_generated_secret_is_printed_once_and_needs_no_thread_that_hashes(open_site, tmp_path):
    file = tmp_path / "users.yml"
    secrets = [passwd(file, name, "--generate", "--acl=#=3").stdout for name in ("one", "two")]
    assert all(re.fullmatch(r"[0-9a-f]{32}\n", secret) for secret in secrets) and secrets[0] != secrets[1]
    one, two = (secret.strip() for secret in secrets)
    users = yaml.safe_load(file.read_text())["users"]
    assert users["one"]["password"].startswith("$6$") and one not in file.read_text()

    site = open_site(Settings("file", {"users": users | {"slow": {"password": ENDLESS}}}), {"timeout": "500ms"})
    assert set(cost(site, [("slow", f"guess{number}") for number in range(8)])[0]) == {UNAVAILABLE}
    assert site.broker.metric("corqtt_auth_logins_total", result="busy") == 8
    assert [site.login(("one", password)) for password in (one, two)] == [ACCEPTED, BAD_LOGIN]


def test_a_chosen_password_never_gets_the_fast_hash(tmp_path):
    assert passwd(tmp_path / "users.yml", "ann", "--hash=sha512", password="pw").returncode == 2
    assert passwd(tmp_path / "users.yml", "ann", "--generate", "--keep-password").returncode == 2


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_a_file_that_root_creates_is_readable_by_the_service(tmp_path):
    home, etc, groups = tmp_path / "home", tmp_path / "etc", tmp_path / "group"
    home.mkdir()
    etc.mkdir()
    os.chown(home, 4711, 4711)
    assert passwd(home / "users.yml", "ann", "--generate").returncode == 0
    assert (home / "users.yml").stat().st_uid == 4711

    if subprocess.run(["unshare", "--mount", "true"], check=False).returncode != 0:
        pytest.skip("a group of its own needs a mount namespace")

    def with_groups(text, file):
        groups.write_text(text)
        command = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/group && exec "$@"', groups]
        command += [binary(), "passwd", etc / file, "ann", "--generate"]
        return subprocess.run(command, check=True, capture_output=True, text=True, timeout=DEADLINE).stderr

    assert "chgrp GROUP" in with_groups("", "early.yml")
    assert "chgrp corqtt" in with_groups("corqtt:x:4712:\n", "early.yml")
    with_groups("corqtt:x:4712:\n", "users.yml")
    made = (etc / "users.yml").stat()
    assert (made.st_uid, made.st_gid, made.st_mode & 0o777) == (0, 4712, 0o640)


def test_keep_password_says_so_if_it_adds_a_user(tmp_path):
    file = tmp_path / "users.yml"
    assert "is new and has no password" in passwd(file, "anm", "--keep-password", "--acl=a=3").stdout
    assert "is new" not in passwd(file, "anm", "--keep-password", "--acl=b=3").stdout


@pytest.mark.parametrize("line_end", ["\n", "\r\n"], ids=["lf", "crlf"])
def test_a_password_hash_below_the_users_applies(tmp_path, line_end):
    (file := tmp_path / "users.yml").write_text("users:\n  ann:\n    allow: true\npassword-hash: 1\n", newline=line_end)
    assert passwd(file, "bob", password="secret").returncode == 0
    assert yaml.safe_load(file.read_text())["users"]["bob"]["password"].startswith("$2")
