# SPDX-License-Identifier: Apache-2.0
"""Ends the broker inside work that takes many commits. The next start must finish that work, and lose nothing.

Each round has a new store. tests/durability/cluster/test_paging.py has the step `stage`, which needs a cluster.
"""

import contextlib
import http.client
import itertools
import lzma
import random
import signal
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from durability.crash.crash import LONG_STEPS, Result
from harness import V5
from harness.backup import corqtt
from harness.broker import ExitedAtStart, SpawnedBroker
from harness.faults.power import Power
from harness.releases import backlog as released
from harness.releases.archives import FORMAT_3
from harness.servers.redis import Redis, store_flags
from harness.traffic.backlog import ENDED_MEMBER, SMALL_PAGES, Consumer, Producer, checked_rows, has_only
from harness.waiting import await_fact
from harness.wire import Wire, connect, persistent

MESSAGES = 300


class Round:
    """One store, whose broker aborts once, at `crash_at`."""

    def __init__(self, way: str, directory: Path, redis: Redis | None, crash_at: str, seed: int, power: str | None) -> None:
        self._way, self._path, self._redis, self._crash_at = way, directory / "store", redis, crash_at
        self._flags = store_flags(way, self._path, redis)
        self._random = random.Random(seed)
        self._power = Power(self._path, directory, self._random, syncs=power == "cut") if power else None
        self._broker: SpawnedBroker | None = None

    def discard(self, result: Result) -> None:
        """A long queue is deleted, while another one needs the same bodies."""
        broker = self._start()
        ended, other = (Consumer().begin(broker, "t").leave() for _ in range(2))
        Producer(broker).fill("t", range(MESSAGES), qos=2)
        self._end_session(ended, result, lambda: has_only(self._broker, MESSAGES))
        self._finish(result, other)

    def lend(self, result: Result) -> None:
        """The long queue of a group member whose session has ended joins the group's backlog."""
        corqtt("store", "load", "-", *self._flags, stdin=lzma.decompress(ENDED_MEMBER.read_bytes()))
        # the queue has more pages than `LONG_STEPS` asks for, so the broker always aborts
        try:
            status = self._start(aborts=True).wait()
        except ExitedAtStart as exited:
            status = exited.status
        assert status == -signal.SIGABRT
        self._note_abort(result)
        self._start()
        self._finish(result, Consumer("other"))

    def migrate(self, result: Result) -> None:
        """The store is one that a release has written in format 3."""
        released.unpack(FORMAT_3, self._way, self._path, self._redis)
        try:
            self._start(aborts=True).stop()
        except ExitedAtStart as exited:
            if exited.status != -signal.SIGABRT:
                raise
            self._note_abort(result)
        broker = self._start()
        for numbers in released.drain(broker):
            count(result, numbers, released.MESSAGES)
        broker.stop()
        checked_rows(self._flags)

    def close(self) -> None:
        if self._broker is not None:
            self._broker.kill()

    def _start(self, *, aborts: bool = False) -> SpawnedBroker:
        env = dict(SMALL_PAGES)
        if aborts:
            env["CORQTT_CRASH_AT"] = self._crash_at
            if self._power is not None:
                self._power.prepare()
                env |= self._power.env
        self._broker = SpawnedBroker(shards=self._random.choice((1, 2, 4)), arguments=self._flags, env=env, level="info")
        return self._broker

    def _note_abort(self, result: Result) -> None:
        result.hits += 1
        if self._power is not None:
            self._power.cut()
            result.dropped += self._power.dropped

    def _end_session(self, ended: Consumer, result: Result, is_done: Callable[[], bool]) -> None:
        """Sends Clean Start to a broker that is to abort, and starts the next broker."""
        self._broker.stop()
        broker = self._start(aborts=True)
        is_confirmed = clean_start(broker, ended.name)
        await_fact(lambda: has_ended_or(broker, is_done), "the broker aborts, or finishes")
        broker.kill()
        assert not broker.panicked, broker.log_tail()
        assert broker.process.returncode in (-signal.SIGABRT, -signal.SIGKILL), broker.log_tail()
        if broker.process.returncode == -signal.SIGABRT:
            self._note_abort(result)
        broker = self._start()
        assert is_confirmed or clean_start(broker, ended.name)
        ended.resume(broker).wire.subscribe(ended.marker_topic, 1, amid_traffic=True)
        result.revived += bool(ended.drain(broker))
        ended.leave()

    def _finish(self, result: Result, other: Consumer) -> None:
        broker = self._broker
        # the marker of `drain` could overtake what is still being passed on
        other.resume(broker).take(MESSAGES)
        count(result, other.drain(broker), MESSAGES)
        other.leave()
        await_fact(lambda: has_only(broker, 0), "the old queue is deleted")
        broker.stop()
        rows = checked_rows(self._flags)
        assert not any(rows[table] for table in ("chunks", "bodies", "references", "discarded")), rows


def clean_start(broker: SpawnedBroker, name: str) -> bool:
    """Whether CONNACK came."""
    with contextlib.closing(Wire(broker, V5)) as wire:
        wire.send(connect(V5, name, **persistent(V5) | {"clean": True}))
        connack = wire.receive()
    assert connack is None or connack.reason == 0, connack
    return connack is not None


def has_ended_or(broker: SpawnedBroker, fact: Callable[[], bool]) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException):
        return broker.process.poll() is not None or fact()
    return False


def count(result: Result, numbers: list[int], acknowledged: int) -> None:
    """Judges what one session got of the QoS 2 messages that are numbered from 0."""
    result.acknowledged += acknowledged
    result.delivered += len(numbers)
    result.lost += len(set(range(acknowledged)) - set(numbers))
    result.doubled += len(numbers) - len(set(numbers))
    result.misordered += sum(later < earlier for earlier, later in itertools.pairwise(numbers))


@contextlib.contextmanager
def new_round(way: str, crash_at: str, seed: int, power: str | None) -> Iterator[Round]:
    with contextlib.ExitStack() as stack:
        # without symbolic links: power.c compares paths
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="corqtt-crash-"))).resolve()
        redis = stack.enter_context(contextlib.closing(Redis())) if way == "redis" else None
        yield stack.enter_context(contextlib.closing(Round(way, directory, redis, crash_at, seed, power)))


def crash_in_long_work(way: str, rounds: int, seed: int, crash_at: str, power: str | None = None) -> Result:
    """`crash_at` is STEP or STEP:N. The first round ends at the step's first pass, the others at the Nth at the latest."""
    step, _, passes = crash_at.partition(":")
    chosen, result = random.Random(seed), Result(hits=0)
    for number in range(rounds):
        nth = chosen.randint(1, int(passes or LONG_STEPS[step])) if number else 1
        with new_round(way, f"{step}:{nth}", chosen.getrandbits(32), power) as each:
            getattr(each, step)(result)
        result.rounds += 1
    return result
