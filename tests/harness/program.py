# SPDX-License-Identifier: Apache-2.0
"""A client as a process. It reports events as lines, whose first word is the kind."""

import subprocess
import threading

from . import DEADLINE, Deadline


class Program:
    def __init__(self, command):
        self.lines, self._changed, self._ended = [], threading.Condition(), False
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = subprocess.Popen([str(word) for word in command], text=True, **pipes)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        for line in self.process.stdout:
            with self._changed:
                self.lines.append(line.rstrip("\n"))
                self._changed.notify_all()
        with self._changed:
            self._ended = True
            self._changed.notify_all()

    def events(self, kind):
        """The rest of each line that begins with these words."""
        return [line[len(kind) + 1 :] for line in list(self.lines) if f"{line} ".startswith(f"{kind} ")]

    def until(self, fact, what, seconds=None):
        deadline = Deadline(what, seconds)
        with self._changed:
            while not fact():
                assert not self._ended, f"the program ended before: {what}"
                self._changed.wait(deadline.left())

    def expect(self, kind, count=1, seconds=None):
        self.until(lambda: len(self.events(kind)) >= count, f"{count} of `{kind}`", seconds)
        return self.events(kind)

    def tell(self, line):
        print(line, file=self.process.stdin, flush=True)

    def close(self):
        self.process.kill()
        self.process.wait()
        self._reader.join(DEADLINE)
        self.process.stdin.close()
        self.process.stdout.close()
        # pytest shows it if the test has failed
        print(f"--- {' '.join(self.process.args)}: {len(self.lines)} lines", *self.lines[-60:], sep="\n")
