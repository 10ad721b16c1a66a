# SPDX-License-Identifier: Apache-2.0
"""A mosquitto.conf with the files that it names, its import, and a broker of either kind that runs on it."""

import contextlib
import getpass
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import yaml

from harness import DEADLINE, certificates
from harness.auth.sources import MosquittoFiles
from harness.broker import binary
from harness.waiting import await_fact

MOSQUITTO = shutil.which("mosquitto") or "/usr/sbin/mosquitto"
# without the suite's CORQTT_* variables, which would override the imported settings
ENVIRONMENT = {"PATH": os.environ["PATH"]}
TLS = "certfile certs/server.pem\nkeyfile certs/server.key\n"
MUTUAL_TLS = f"{TLS}cafile certs/ca.pem\nrequire_certificate true\n"
ACL = """\
topic public/#
user ann
topic #
topic deny devices/client
pattern devices/%u
"""


def corqtt(*words, cwd):
    command = [os.path.abspath(binary()), *words]
    return subprocess.run(
        command,
        cwd=cwd,
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
        timeout=DEADLINE,
    )


class Migration:
    """mosquitto and the import run in `directory`, which has `passwd`, `acl` and `certs/`. corqtt runs elsewhere."""

    def __init__(self, directory):
        self.directory = directory
        self.conf, self.out = directory / "mosquitto.conf", directory / "out"
        (directory / "conf.d").mkdir(parents=True)
        (directory / "certs").symlink_to(certificates.authority().directory)
        self.users = MosquittoFiles(directory)
        self.users.put("ann", "pw", {})
        self.users.acl.write_text(ACL)

    def attempt(self, text):
        self.conf.write_bytes(text.encode() if isinstance(text, str) else text)
        return corqtt("import", "mosquitto", self.conf.name, "--out=out", cwd=self.directory)

    def run(self, text, status=0):
        """An import whose result passes --check. Returns what it printed."""
        done = self.attempt(text)
        assert done.returncode == status, done.stdout
        check = corqtt("--check", f"--conf={self.out}/corqtt.yml", cwd="/")
        assert check.returncode == 0, check.stdout
        return done.stdout

    @property
    def settings(self):
        return yaml.safe_load((self.out / "corqtt.yml").read_text())

    @contextlib.contextmanager
    def mosquitto(self, network=(), program=MOSQUITTO):
        """`network` is the prefix that enters a private network, where the user is root."""
        conf = self.directory / "control.conf"
        conf.write_text(f"{self.conf.read_text()}\nlog_dest stderr\nuser {'root' if network else getpass.getuser()}\n")
        with self._serving([*network, program, "-c", conf], self.directory, " running\n"):
            yield

    @contextlib.contextmanager
    def corqtt(self, network=(), cwd=None):
        command = [*network, os.path.abspath(binary()), f"--conf={self.out}/corqtt.yml", "--shards=1"]
        log_file = self.settings.get("log", {}).get("filename")
        with tempfile.TemporaryDirectory() as elsewhere, self._serving(command, cwd or elsewhere, "server started", log_file):
            yield

    @contextlib.contextmanager
    def _serving(self, command, cwd, ready, log_file=None):
        console = self.directory / "console"
        log = Path(log_file or console)
        log.unlink(missing_ok=True)

        def is_ready():
            assert process.poll() is None, console.read_text()
            return log.exists() and ready in log.read_text()

        with (
            console.open("w") as output,
            subprocess.Popen(command, cwd=cwd, env=ENVIRONMENT, stdout=output, stderr=output) as process,
        ):
            try:
                await_fact(is_ready, "the broker has started")
                yield
                process.terminate()
                process.wait(DEADLINE)
            finally:
                process.kill()

    def agreed(self, observe, network=()):
        """What `observe` returns, which must be the same with both brokers."""
        with self.mosquitto(network):
            expected = observe()
        with self.corqtt(network):
            assert observe() == expected
        return expected
