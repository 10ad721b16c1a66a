# SPDX-License-Identifier: Apache-2.0
"""Runs the examples of the manual as they are written, and compares what they print with what the page shows.

In a ```console block, a command follows `$ ` and lasts until bash finds it complete, so loops, heredocs and lines that end
with a backslash need no mark. The lines below it are its whole output, standard error included. There `…` matches any text
within a line, and a line of only `…` matches any number of lines. Blank lines and the widths of spaces are not compared.
A ```sh block has only commands, and their output is not compared. In both, each command must succeed.

    EVENTS = Examples("events.md")
    EVENTS.cannot_run("docker run", "the tests have no Docker daemon")
    EVENTS.run_by("Upgrade", "releases/upgrade/test_rolling.py::test_nodes_are_upgraded")

    @EVENTS.runs("Sparkplug", "Access rules")
    def test_a_late_host_gets_the_certificates(checkout):
        settings, broker, subscribe, publish = EVENTS["Sparkplug"]
        checkout.write(settings, "corqtt.yml")
        checkout.serve(broker)
        subscriber = checkout.start(subscribe)
        checkout.await_subscription("$sparkplug/#")
        checkout.run(publish)
        subscriber.expect()

Blocks are selected by their heading, or else by a piece of their text. `test_examples.py` requires one of the three declarations
for each shell block of each task page. They may be in any `test_*.py` of this folder.

A `Terminal` comes from one of two fixtures:

- `checkout` is a terminal in a private network, with `corqtt` on its PATH. `checkout.serve()` starts the README's broker.
- `site` is the cluster of "Go to production". `site.terminal` is the operator's, and `site.terminal_on(2)` one on a server.

A service of the harness is reachable if it starts `with checkout.inside():` or `with site.at_operator():`. There,
`checkout.enter_context(forwarded(5432, postgres.port))` gives it the port that the page names.
"""

import contextlib
import functools
import io
import os
import pty
import re
import select
import shlex
import signal
import socket
import socketserver
import subprocess
import tempfile
import termios
import threading
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.broker import ROOT
from harness.manual.pages import Block, Command, Page
from harness.transport import LOOPBACK

# The places of the blocks for which a test file has a declaration, and of those among them that no test here runs.
DECLARED, EXCUSED = set(), set()
# The places of the blocks that the current test has run.
RAN = set()


class Examples:
    """The blocks of a page in docs/."""

    def __init__(self, name):
        self.page = Page(ROOT / "docs" / name)
        self.blocks = self.page.blocks()

    def __getitem__(self, key):
        """The blocks below this heading, or else those that contain this text."""
        found = [block for block in self.blocks if block.heading == key] or [block for block in self.blocks if key in block.text]
        assert found, f"{self.page.path.name} has no block below or with {key!r}"
        return found

    def runs(self, *keys):
        """Decorates a test, which fails unless it runs these shell blocks, or without keys all of the page. Blocks that are
        declared with `cannot_run` or `run_by` are left out."""
        places = self._places(*keys) if keys else {block.place for block in self.blocks if block.is_shell}
        DECLARED.update(places)

        def decorate(test):
            @functools.wraps(test)
            def checked(*arguments, **fixtures):
                test(*arguments, **fixtures)
                missed = places - EXCUSED - RAN
                assert not missed, f"the test has not run the blocks at {sorted(missed)}"

            return checked

        return decorate

    def cannot_run(self, key, reason):
        assert reason
        DECLARED.update(self._places(key))
        EXCUSED.update(self._places(key))

    def run_by(self, key, test):
        """`test` is GROUP/SUITE/FILE.py::NAME, below tests/."""
        file, name = test.split("::")
        assert f"def {name}(" in (ROOT / "tests" / file).read_text(), f"there is no {test}"
        self.cannot_run(key, f"{test} runs it")

    def _places(self, *keys):
        return {block.place for key in keys for block in self[key] if block.is_shell}


def matches(shown, printed):
    def lines(text):
        return [" ".join(line.split()) for line in text.splitlines() if line.strip()]

    patterns = ("(?:.*\n)*" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + "\n" for line in lines(shown))
    return re.fullmatch("".join(patterns), "".join(f"{line}\n" for line in lines(printed))) is not None


class Terminal(contextlib.ExitStack):
    """One bash, which keeps its variables and its directory from block to block. Closing it ends all that it has started.

    `prefix` is the command that enters its network or server. Where a method takes a block, it also takes a text of the
    test's own, whose output is not compared. `root` is where this machine sees the server's files, if the two share none.
    A command may take `seconds`.
    """

    def __init__(self, prefix, directory, env, root=None, seconds=DEADLINE * 6):
        super().__init__()
        self._prefix, self._env, self._root, self._seconds = prefix, env, root, seconds
        files = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="corqtt-terminal-", dir=root and root / "run")))
        self._script, self._output = files / "command", files / "output"
        self._command, self._status = None, 0
        self._keyboard, self._tty = (self.enter_context(io.FileIO(end)) for end in pty.openpty())
        # a background job inherits SIGINT as ignored, and bash could not trap it then
        bash = [*prefix, "env", "--default-signal=INT", "bash"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "pass_fds": [self._tty.fileno()] if root else []}
        self._bash = subprocess.Popen(bash, env=env, start_new_session=True, **pipes)
        self.enter_context(self._bash)
        self.callback(self._signal, signal.SIGKILL)
        self._send(f"set -E -o pipefail; trap 'failure=$?' ERR; trap : INT; cd {shlex.quote(str(directory))} || exit")

    def run(self, block, *, fails=None, repeat=None, typed=None):
        """Runs the commands one after the other, and returns all that they print.

        A command that contains the text `fails` must fail. A command that contains `repeat` is repeated until it prints what
        the page shows: that is for an effect that comes by itself, in the time that a reader takes to type. With `typed`,
        the standard input of each command is a terminal at which that text has been typed.
        """
        return "".join(self._run(command, fails, repeat, typed) for command in self._commands(block))

    def write(self, block, name, append=False):
        """Saves a block as the file that the text above it names."""
        assert name in block.introduction, f"the text above {block.place} does not name {name}"
        self.run(f"printf %s {shlex.quote(block.text)} {'>>' if append else '>'} {name}")

    def wait_until(self, condition):
        """Repeats a shell command until it succeeds."""
        deadline = Deadline(condition)
        while not self.succeeds(condition):
            deadline.pause()

    def succeeds(self, text):
        self._begin(Command(text))
        return self.wait() == 0

    def start(self, block):
        """Runs the block in another terminal, in the same directory, and returns that terminal while the last command runs."""
        other = self.enter_context(Terminal(self._prefix, self.run("pwd").strip(), self._env, self._root, self._seconds))
        *first, last = self._commands(block)
        for command in first:
            other._run(command)
        other._begin(last)
        return other

    def expect(self):
        """Waits until the command that `start` has left running has printed what the page shows, and maybe more."""
        deadline = Deadline("the output comes")
        while self._command.shown is not None and not matches(f"{self._command.shown}\n…", self.printed()):
            deadline.what = self._report("the output comes")
            deadline.pause()

    def printed(self):
        """By the last command, so far."""
        return self._output.read_text(errors="replace")

    def is_busy(self):
        return self._status is None and not select.select([self._bash.stdout], [], [], 0)[0]

    def wait(self):
        """Returns the exit status of the last command, once it has ended."""
        if self._status is None:
            assert select.select([self._bash.stdout], [], [], self._seconds)[0], self._report("the command does not end")
            status = self._bash.stdout.readline()
            assert status, self._report("the shell has ended")
            self._status = int(status)
        return self._status

    def interrupt(self):
        """Presses Ctrl-C, and waits until the command has ended."""
        if self.is_busy():
            self._signal(signal.SIGINT)
        self.wait()

    def _commands(self, block):
        if not isinstance(block, Block):
            return [Command(block)]
        RAN.add(block.place)
        return block.commands()

    def _run(self, command, fails=None, repeat=None, typed=None):
        must_fail = fails is not None and fails in command.text
        deadline = Deadline(command.text)
        while True:
            self._begin(command, os.devnull if typed is None else self._type(typed))
            status = self.wait()
            if (status != 0) == must_fail and (command.shown is None or matches(command.shown, self.printed())):
                return self.printed()
            deadline.what = self._report(f"exit status {status}")
            assert repeat is not None and repeat in command.text, deadline.what
            deadline.pause()

    def _type(self, text):
        """Returns what follows `<` to read from the terminal at which the text waits."""
        termios.tcflush(self._tty, termios.TCIFLUSH)
        os.write(self._keyboard.fileno(), text.encode())
        # Opened by its path, it also becomes /dev/tty. A server with a root of its own does not have that path.
        return f"&{self._tty.fileno()}" if self._root else os.ttyname(self._tty.fileno())

    def _begin(self, command, stdin=os.devnull):
        self._script.write_text(command.text)
        # a new file, because a job in the background still writes to the old one
        self._output.unlink(missing_ok=True)
        self._output.touch()
        script, output = ("/" / file.relative_to(self._root or "/") for file in (self._script, self._output))
        # `&& :` restores `$?` for the command without counting as a failure
        self._send(f"failure=0; (exit {self._status}) && :; . {script} <{stdin} >>{output} 2>&1; echo $failure")
        self._command, self._status = command, None

    def _send(self, line):
        os.write(self._bash.stdin.fileno(), f"{line}\n".encode())

    def _signal(self, number):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._bash.pid, number)

    def _report(self, what):
        shown = "" if self._command.shown is None else f"--- the page shows:\n{self._command.shown}"
        return f"{what}:\n$ {self._command.text.strip()}\n{self.printed()}{shown}"


@contextlib.contextmanager
def forwarded(port, service_port, host=LOOPBACK):
    """Passes the connections to `host` and `port` on to a port on loopback, in the network that this thread is in."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), socket.create_connection((LOOPBACK, service_port)) as service:
                other_end = {self.request: service, service: self.request}
                while data := (ready := select.select(other_end, [], [])[0][0]).recv(1 << 16):
                    other_end[ready].sendall(data)

    with socketserver.ThreadingTCPServer((host, port), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
