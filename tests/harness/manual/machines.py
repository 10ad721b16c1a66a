# SPDX-License-Identifier: Apache-2.0
"""Servers with the Debian package, and an operator's machine that reaches them by `ssh`. Needs root.

Each server has a network, a host name, `/etc` and `/var/lib` of its own. `ssh`, `sudo` and `systemctl` are stand-ins. The last
runs the shipped unit's command as its user, in its working directory, and with only its paths writable.
"""

import contextlib
import os
import pty
import re
import shutil
import signal
import subprocess

from harness import DEADLINE
from harness.broker import ROOT, binary
from harness.manual.checkout import PATH
from harness.manual.examples import Terminal
from harness.namespaces import Namespaces

UNIT = dict(re.findall(r"^(\w+)=(.*)", (ROOT / "configs/corqtt.service").read_text(), re.MULTILINE))
# where the servers have the stand-ins and the binary
PROGRAMS = "/usr/local/sbin"
UID = 64_883
SSH = """#!/bin/sh
holder=$(cat "$(dirname "$0")/../$1.pid") || exit 255
shift
exec nsenter --target="$holder" --mount --net --uts env -i PATH={programs}:{path} sh -c "$*"
"""
SUDO = """#!/bin/sh
[ "$1" != -u ] || {{ user=$2; shift 2; exec setpriv --reuid="$user" --regid="$user" --clear-groups "$@"; }}
exec "$@"
"""
SYSTEMCTL = """#!/bin/sh
set -e
pid=$(cat /var/lib/service.pid 2>/dev/null) || true
runs() {{ [ -n "$pid" ] && grep -qs '^State:.[^Z]' "/proc/$pid/status"; }}
[ "$*" != 'disable --now mosquitto' ] || exit 0
[ "$*" != 'reload haproxy' ] || exec haproxy -D -f /etc/haproxy/haproxy.cfg -p /var/lib/service.pid >/var/lib/service.log 2>&1
case $1 in
  reload) exec kill -HUP "$pid" ;;
  stop | restart | disable) ! runs || kill "$pid"; while runs; do sleep 0.05; done ;;
  start) ;;
  daemon-reload) exit ;;
  *) exit 1 ;;
esac
[ "$1" = start ] || [ "$1" = restart ] || exit 0
: >/var/lib/service.log
# tests/durability/cluster and tests/releases/deploy test the delay, which would add seconds to each restart here
if [ -e /etc/corqtt/cluster.yml ] && corqtt --help | grep -q drain-delay; then export CORQTT_DRAIN_DELAY=0; fi
setsid unshare --mount sh -ec '
  mount -o remount,bind,ro /etc
  if [ -d {writable} ]; then mount --bind {writable} {writable}; mount -o remount,bind,rw {writable}; fi
  cd {directory}; umask {umask}
  exec sudo -u {user} {command}' </dev/null >/var/lib/service.log 2>&1 &
pid=$!
echo $pid >/var/lib/service.pid
[ "$2" != --no-block ] || exit 0
until grep -qs 'server started' /var/lib/service.log; do runs; sleep 0.05; done
"""


class Network(Namespaces):
    def host(self, place):
        return f"10.0.0.{place + 1}"


class Machines(contextlib.ExitStack):
    """Server N is 10.0.0.N, and has the host name c0N."""

    def __init__(self, directory, servers, program=None):
        super().__init__()
        self.directory, self.home, self._servers = directory, directory / "home", servers
        self._program = os.path.abspath(program or binary())
        self.network = self.terminal = None

    def build(self):
        self.network = self.enter_context(contextlib.closing(Network(self._servers + 1)))
        self.home.mkdir()
        values = {"programs": PROGRAMS, "path": PATH, "user": UNIT["User"], "umask": UNIT["UMask"]}
        values |= {"directory": UNIT["WorkingDirectory"], "writable": UNIT["ReadWritePaths"].lstrip("-")}
        values["command"] = UNIT["ExecStart"].removeprefix("/usr/bin/")
        (programs := self.directory / "bin").mkdir()
        for name, text in {"ssh": SSH, "sudo": SUDO, "systemctl": SYSTEMCTL}.items():
            (programs / name).write_text(text.format(**values))
            (programs / name).chmod(0o755)
        (programs / "corqtt").touch()
        (own := self.home / "bin").mkdir()
        (own / "corqtt").symlink_to(self._program)
        self._env = {"PATH": f"{own}:{programs}:{PATH}", "HOME": str(self.home)}
        for number in range(1, self._servers + 1):
            self._boot(number)
        self.terminal = self.enter_context(Terminal(self.network.prefix(self._servers), self.home, self._env))

    def _boot(self, number):
        root = self.root(number)
        for folder in ("etc", "lib"):
            (root / folder).mkdir(parents=True)
        (root / "etc/passwd").write_text(f"root:x:0:0::/:/bin/sh\ncorqtt:x:{UID}:{UID}::/var/lib/corqtt:/bin/false\n")
        (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        (root / "etc/group").write_text(f"root:x:0:\ncorqtt:x:{UID}:\n")
        script = f"""mount --bind {self.directory}/bin {PROGRAMS}; mount --bind {self._program} {PROGRAMS}/corqtt
            mount --bind {root}/lib /var/lib; mount --bind {root}/etc /etc; hostname c0{number}; echo up; exec cat"""
        command = [*self.network.prefix(number - 1), "unshare", "--mount", "--uts", "sh", "-ec", script]
        holder = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline() == b"up\n"
        (self.directory / f"10.0.0.{number}.pid").write_text(str(holder.pid))
        self.callback(lambda: print(f"c0{number}:", *self.log(number).splitlines()[-25:], sep="\n"))
        self.callback(self.kill, number)
        self.install(number)

    def install(self, number):
        """As the package does on an empty disk. It starts a single broker."""
        root = self.root(number)
        for folder in ("etc/corqtt", "lib/corqtt"):
            shutil.rmtree(root / folder, ignore_errors=True)
            (root / folder).mkdir()
        shutil.copy(ROOT / "configs/server.yml", root / "etc/corqtt/corqtt.yml")
        os.chown(root / "lib/corqtt", UID, UID)
        self.run_on(number, "systemctl start corqtt")

    def replace_binary(self, number, program):
        """As `dpkg -i` of another release does."""
        self.run_on(number, f"mount --bind {os.path.abspath(program)} {PROGRAMS}/corqtt; systemctl restart corqtt")

    def root(self, number):
        return self.directory / str(number)

    def log(self, number):
        return (self.root(number) / "lib/service.log").read_text(errors="replace")

    def kill(self, number):
        with contextlib.suppress(FileNotFoundError):
            pid_file = self.root(number) / "lib/service.pid"
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid_file.read_text()), signal.SIGKILL)
            pid_file.unlink()

    def move(self, number, address):
        for change in (f"del 10.0.0.{number}/24", f"add {address}/24"):
            self.run_on(number, f"ip address {change} dev eth0")
        (self.directory / f"10.0.0.{number}.pid").rename(self.directory / f"{address}.pid")

    def install_haproxy(self, number, address):
        """Makes this server the load balancer."""
        self.kill(number)
        self.run_on(number, "mkdir /etc/haproxy; printf 'global\\n    maxconn 100\\n' > /etc/haproxy/haproxy.cfg")
        self.move(number, address)

    def start(self, *command):
        """A program on the operator's machine, until the test ends."""
        process = subprocess.Popen([*self.network.prefix(self._servers), *command], cwd=self.home, env=self._env)
        self.callback(process.wait)
        self.callback(process.kill)

    def at_operator(self):
        return self.network.inside(self._servers)

    def terminal_on(self, number):
        """A new terminal of root on that server, in a directory that only this server has."""
        return self.enter_context(Terminal([self.directory / "bin/ssh", f"10.0.0.{number}", "exec"], "/var/lib", self._env))

    def run_on(self, number, script, **settings):
        (self.directory / "script").write_text(script)
        return self.run(f'ssh 10.0.0.{number} "set -e; $(cat ../script)"', **settings)

    def run(self, script, status=0):
        """Runs commands at the operator's terminal, where each question gets a yes. Returns their standard output.

        `terminal.run` also compares the output with the page."""
        keyboard, terminal = pty.openpty()
        os.write(keyboard, b"y\n")
        command = [*self.network.prefix(self._servers), "bash", "-e", "-o", "pipefail", "-c", script]
        with open(keyboard), open(terminal) as stdin:
            done = subprocess.run(
                command,
                cwd=self.home,
                env=self._env,
                stdin=stdin,
                capture_output=True,
                text=True,
                timeout=DEADLINE * 6,
                check=False,
            )
        assert done.returncode == status, f"exit status {done.returncode} of:\n{script}\n{done.stdout}{done.stderr}"
        return done.stdout
