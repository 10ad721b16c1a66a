# SPDX-License-Identifier: Apache-2.0
"""Runs what the Dockerfile describes without a container engine.

A container is the broker under test in a network, mount and UTS namespace. Its root is read-only and holds the image's files
and this machine's libraries, but no shell.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

from . import DEADLINE, Deadline
from .broker import ROOT, binary

DOCKERFILE = ROOT / "configs/docker/Dockerfile"
FROM_THIS_MACHINE = ("/lib", "/lib64", "/usr/lib", "/usr/lib64", "/dev/null")


class Image:
    """The last stage of the Dockerfile."""

    def __init__(self):
        stage = re.split(r"^FROM ", DOCKERFILE.read_text(), flags=re.MULTILINE)[-1]
        lines = re.findall(r"^([A-Z]+) (.*)", stage, re.MULTILINE)
        last = dict(lines)
        self.env = dict(value.split("=", 1) for word, value in lines if word == "ENV")
        self.copies = [value.split() for word, value in lines if word == "COPY"]
        self.user = last["USER"]
        self.entrypoint = json.loads(last["ENTRYPOINT"])
        self.health_check = json.loads(last["HEALTHCHECK"].split("CMD", 1)[1])
        self.volumes = json.loads(last["VOLUME"])
        assert last["WORKDIR"] == "/", "chroot starts there"


class Container:
    """`mounts` maps a path inside to a folder or file of this machine; only those in `writable` can be changed."""

    def __init__(self, folder, network, place, *, hostname, mounts, writable=("/data",), arguments=(), env=None):
        self.image, self.network, self.place = Image(), network, place
        # The folders of a pod's volumes, by name.
        self.volumes = {}
        self.http = (network.host(place), 8080)
        self._hostname, self._env = hostname, {**self.image.env, **(env or {})}
        folder.mkdir()
        self._root, self._log = folder / "root", folder / "log"
        self._mounts = {"/proc": Path("/proc"), "/usr/bin/corqtt": Path(binary()), **mounts}
        self._mounts |= {path: Path(path) for path in FROM_THIS_MACHINE if os.path.exists(path)}
        for *words, target in self.image.copies:
            if not words[0].startswith("--from") and (ROOT / words[0]).is_file():
                self._mounts.setdefault(target, ROOT / words[0])
        self._writable = {*writable, "/dev/null", "/proc"}
        for path in writable:
            os.chown(mounts[path], *map(int, self.image.user.split(":")))
        self._make_mount_points()
        with self._log.open("w") as log:
            command = self._command([*self.image.entrypoint, *arguments])
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _make_mount_points(self):
        for path, source in self._mounts.items():
            # A mount inside a volume needs its mount point in that volume.
            outer = next((str(parent) for parent in Path(path).parents if str(parent) in self._mounts), None)
            point = self._mounts[outer] / Path(path).relative_to(outer) if outer else self._root / path[1:]
            point.parent.mkdir(parents=True, exist_ok=True)
            if source.is_dir():
                point.mkdir(exist_ok=True)
            else:
                point.touch()

    def _command(self, words):
        steps = [["hostname", self._hostname], ["mount", "-o", "bind,ro", self._root, self._root]]
        for path, source in sorted(self._mounts.items()):
            options = "rbind" if path in self._writable else "bind,ro"
            steps.append(["mount", "-o", options, source, self._root / path[1:]])
        variables = [f"{name}={value}" for name, value in self._env.items()]
        chroot = shutil.which("chroot", path="/usr/sbin:/usr/bin")
        steps.append(["exec", "env", "-i", *variables, chroot, f"--userspec={self.image.user}", "--groups=", self._root, *words])
        script = " && ".join(shlex.join(map(str, step)) for step in steps)
        return [*self.network.prefix(self.place), "unshare", "--mount", "--uts", "sh", "-c", script]

    def run(self, *words, stdin=""):
        """As `docker exec`."""
        return subprocess.run(self._command(words), input=stdin, capture_output=True, text=True, check=False, timeout=DEADLINE)

    @property
    def log(self):
        return self._log.read_text()

    def until(self, fact, what):
        deadline = Deadline(what, DEADLINE * 4)
        while not fact():
            assert self.process.poll() is None, f"the broker has ended before {what}:\n{self.log}"
            deadline.pause()

    def await_log(self, text):
        self.until(lambda: text in self.log, f"the log says {text!r}")

    def stop(self, number=signal.SIGTERM):
        self.process.send_signal(number)
        return self.process.wait(DEADLINE * 2)
