# SPDX-License-Identifier: Apache-2.0
"""What keeps the users of a broker from `corqtt init` when its folder is delivered again: checksums, `last-users.yml` and a backup.

Fixtures are written once, so the names and passwords here must not change.
"""

import shutil
import subprocess
from pathlib import Path

from harness import DEADLINE
from harness.backup import corqtt
from harness.broker import binary
from harness.ctl import Ctl
from harness.init_command import init
from harness.login import PASSWORD, dashboard_command
from harness.transport import LOOPBACK
from releases.compatibility.init_folders import DAYS, log_in, running

ARCHIVE = "managed-users.tar.xz"
USERS, OLD_COPIES = "single/only/users", "old-copies"


def write(folder: Path) -> None:
    """An MQTT user is added, and the admin gets a new password. The users files of `init` become old copies."""
    folder.mkdir()
    init(folder / "single", f"only={LOOPBACK}", DAYS)
    shutil.copytree(folder / USERS, folder / OLD_COPIES)
    with running(folder) as (_, url):
        log_in(folder, home := folder / "home", url)
        ctl = Ctl(home)
        ctl.run("users", "add", "pump", "--generate", "--acl", "pump/#=write")
        dashboard_command("passwd", folder / USERS / "dashboard.json", "admin", stdin=PASSWORD)
        # The new password ends the login with which ctl waits for the result.
        ctl.run("reload", status=None)
        (folder / "single/admin.password").write_text(PASSWORD)
        log_in(folder, home, url)
        subprocess.run([binary(), "backup", folder / "backup"], env=ctl.env, check=True, timeout=DEADLINE)
    shutil.rmtree(home)


def restore(folder: Path) -> None:
    """Leaves the broker nothing but the backup and the old copies."""
    shutil.rmtree(folder / "data")
    shutil.copytree(folder / OLD_COPIES, folder / USERS, dirs_exist_ok=True)
    store = ("--storage-way=fjall", f"--storage-path={folder}/data/only")
    assert b"restored 2 MQTT users" in corqtt("restore", folder / "backup", f"--conf={folder}/single/only/corqtt.yml", *store)


def verify(folder: Path) -> None:
    shutil.copytree(folder / OLD_COPIES, folder / USERS, dirs_exist_ok=True)
    with running(folder) as (_, url):
        # with the new password
        log_in(folder, folder, url)
        ctl = Ctl(folder)
        assert [user["username"] for user in ctl.json("users")] == ["app", "pump"]
        assert ctl.json("users", "acl", "pump") == [{"topic": "pump/#", "access": 2}]
