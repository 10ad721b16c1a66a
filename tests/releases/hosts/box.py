# SPDX-License-Identifier: Apache-2.0
"""A box is a Debian server with a real systemd, in namespaces of its own and without a route out. Needs root.

Its root is an overlay on the one that root.sh has written to CORQTT_TEST_ROOT.
"""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import time
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.broker import TARGET
from harness.manual.examples import Terminal
from harness.namespaces import entered

SHARED_ROOT = Path(os.environ.get("CORQTT_TEST_ROOT") or TARGET / "test-hosts/root")
ENV = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8"}
# Services of a box start other services, and share the machine's cores with all of them.
PATIENCE = DEADLINE * 12
CGROUP_PREFIX = "corqtt-box-"
NSPAWN = [
    *("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--private-network", "--console=passive"),
    *("--resolv-conf=off", "--link-journal=no", "--timezone=off"),
    # for runc and for the broker's shards
    "--capability=CAP_BPF",
    "--system-call-filter=add_key keyctl bpf io_uring_setup io_uring_enter io_uring_register",
]


def cgroup_root():
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    return next(Path(point) for _, point, kind, *_ in mounts if kind == "cgroup2")


def remove_cgroup(cgroup):
    """Once its processes have ended."""
    deadline = Deadline(f"the processes of {cgroup} end")
    while "populated 1" in (cgroup / "cgroup.events").read_text():
        deadline.pause()
    for folder, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(folder)


def remove_cgroups_of_killed_runs():
    for cgroup in cgroup_root().glob(f"{CGROUP_PREFIX}*"):
        if not Path("/proc", cgroup.name.removeprefix(CGROUP_PREFIX).partition("-")[0]).exists():
            with contextlib.suppress(FileNotFoundError):
                remove_cgroup(cgroup)


class Box(contextlib.ExitStack):
    """Boots when it is entered. Leaving it ends its processes and deletes `folder`.

    `read_only` maps paths in the box to folders of this machine. `env` is added to the environment of commands.
    """

    def __init__(self, folder, read_only=None, env=None):
        super().__init__()
        self.folder, self.env = folder, ENV | (env or {})
        # /srv in the box. It is no overlay, so container engines can keep their layers there.
        self.srv = folder / "srv"
        self._binds = [f"--bind={self.srv}:/srv", *(f"--bind-ro={there}:{here}" for here, there in (read_only or {}).items())]
        self._cgroup = cgroup_root() / f"{CGROUP_PREFIX}{os.getpid()}-{id(self)}"
        self._terminals = contextlib.ExitStack()
        self._nspawn = self._pid = None

    def __enter__(self):
        assert (SHARED_ROOT / "made-by.sh").exists(), f"{SHARED_ROOT} is missing; run scripts/test.sh --full hosts"
        remove_cgroups_of_killed_runs()
        for name in ("upper", "work", "root", "srv"):
            (self.folder / name).mkdir(parents=True)
            (self.folder / name).chmod(0o755)
        self.callback(shutil.rmtree, self.folder)
        self.callback(self.cut_power)
        try:
            self.boot()
        except BaseException:
            self.close()
            raise
        return self

    def boot(self):
        """Returns when systemd has started all that the boot wants."""
        layers = f"lowerdir={SHARED_ROOT},upperdir={self.folder}/upper,workdir={self.folder}/work"
        steps = [
            ["umount", "--recursive", "/sys/fs/cgroup"],
            ["mount", "-t", "cgroup2", "none", "/sys/fs/cgroup"],
            ["mount", "-t", "tmpfs", "tmpfs", "/run"],
            ["mount", "-t", "overlay", "overlay", "-o", layers, f"{self.folder}/root"],
            # systemd would block on the console, which nobody reads
            ["exec", *NSPAWN, f"--directory={self.folder}/root", *self._binds, "--boot", "systemd.show_status=false"],
        ]
        # The box ends with this process, however that ends.
        unshare = ["setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--cgroup"]
        command = [*joining(self._cgroup), *unshare, "sh", "-c", " && ".join(map(shlex.join, steps))]
        self._cgroup.mkdir()
        self._nspawn = subprocess.Popen(command, env=ENV | {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"}, stdin=subprocess.DEVNULL)
        init, deadline = self._cgroup / "payload/init.scope/cgroup.procs", Deadline("systemd starts", PATIENCE)
        while not (init.exists() and (pids := init.read_text().split())):
            assert self._nspawn.poll() is None, "systemd-nspawn has ended"
            deadline.pause()
        self._pid = next(int(pid) for pid in pids if is_first_in_its_namespace(pid))
        self.wait_until("systemctl is-active --quiet multi-user.target")

    def power_off(self):
        self._terminals.close()
        # systemd's signal for an orderly shutdown
        os.kill(self._pid, signal.SIGRTMIN + 4)
        self._nspawn.wait(PATIENCE)
        self.cut_power()

    def cut_power(self):
        """Kills all processes. What they have written stays, even if it was not synced."""
        self._terminals.close()
        if self._nspawn:
            self._nspawn.kill()
            self._nspawn.wait()
            self._nspawn = self._pid = None
            remove_cgroup(self._cgroup)

    def reboot(self):
        self.power_off()
        self.boot()

    @property
    def prefix(self):
        """Runs a command in the box."""
        scope = self._cgroup / "payload/tests.scope"
        return [*joining(scope), "nsenter", f"--target={self._pid}", "--all"]

    def path(self, path):
        """Where this machine sees a file of the running box."""
        return Path(f"/proc/{self._pid}/root{path}")

    def inside(self):
        """The sockets that this thread opens are in the box's network."""
        return entered(f"/proc/{self._pid}/ns/net")

    def attempt(self, script, stdin="", seconds=PATIENCE):
        """Runs a bash script up to its first failure. The result has `returncode`, `stdout` and `stderr`."""
        command = [*self.prefix, "bash", "-e", "-o", "pipefail", "-c", script]
        return subprocess.run(command, env=self.env, input=stdin, capture_output=True, text=True, check=False, timeout=seconds)

    def run(self, script, stdin="", seconds=PATIENCE):
        """Returns the standard output of a bash script that must succeed."""
        done = self.attempt(script, stdin, seconds)
        assert done.returncode == 0, f"exit status {done.returncode}:\n$ {script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait_until(self, script, seconds=PATIENCE):
        """Repeats a bash script until it succeeds, and returns its standard output."""
        deadline = Deadline(script, seconds)
        while (done := self.attempt(script)).returncode:
            deadline.what = f"{script}\n{done.stdout}{done.stderr}"
            time.sleep(min(deadline.left(), 0.5))
        return done.stdout

    def terminal(self, directory="/root"):
        """For the blocks of the manual. It lasts until the box stops."""
        return self._terminals.enter_context(Terminal(self.prefix, directory, self.env, root=self.path(""), seconds=PATIENCE))


def joining(cgroup):
    """Runs a command in this cgroup, which systemd may have removed while it was empty."""
    return ["sh", "-c", 'mkdir -p "$0" && echo $$ > "$0/cgroup.procs" && exec "$@"', str(cgroup)]


def is_first_in_its_namespace(pid):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        status = Path(f"/proc/{pid}/status").read_text().splitlines()
        return any(line.startswith("NSpid:") and line.endswith("\t1") for line in status)
    return False
