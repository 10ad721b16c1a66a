# SPDX-License-Identifier: Apache-2.0
"""Samples the anonymous resident memory of the brokers that this process has started."""

import contextlib
import re
import threading
from collections.abc import Iterator
from pathlib import Path

INTERVAL_SECONDS = 0.02
RSS_ANON = re.compile(rb"^RssAnon:\s+(\d+) kB", re.MULTILINE)


class Sampler:
    """Samples from its construction until `stop`."""

    def __init__(self) -> None:
        self._peak_kib = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> float:
        """The highest sample of any one broker, in MiB."""
        self._stopped.set()
        self._thread.join()
        self._sample()
        return self._peak_kib / 1024

    def _run(self) -> None:
        self._sample()
        while not self._stopped.wait(INTERVAL_SECONDS):
            self._sample()

    def _sample(self) -> None:
        for process in children():
            # a broker may be killed at any time; redis-server and the generator have no --conf
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                is_broker = b"\0--conf\0" in (process / "cmdline").read_bytes()
                if is_broker and (found := RSS_ANON.search((process / "status").read_bytes())):
                    self._peak_kib = max(self._peak_kib, int(found[1]))


def children() -> Iterator[Path]:
    """The /proc directories of all child processes. The harness names a broker's pid only once the start is over."""
    for task in Path("/proc/self/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            yield from (Path("/proc", pid) for pid in (task / "children").read_text().split())
