# SPDX-License-Identifier: Apache-2.0
"""How long the clients of a crashed node wait: beside many stored sessions, and beside a large backlog with a restart.

`scripts/measure.sh cluster adoption` runs it. The node is a follower, and it crashes and restarts as under the shipped unit.
"""

import argparse
import asyncio
import contextlib
import shutil
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

from backlog.generator import Generator
from backlog.scenarios import require
from clusters import devices
from harness import V311
from harness.cluster import Cluster, await_equal_tables, client, running
from harness.faults.failover import announce_crash
from harness.faults.nodes import PLACES, follower
from harness.figure import Figure, Figures
from harness.servers.redis import store_flags
from harness.wire import connect

RESTART_SECONDS, PATIENCE_SECONDS, RETRY_SECONDS = 5, 3600, 0.1
BACKLOG_SESSIONS, RESTART_CLIENTS = 2000, 100
RESUMED, UNAVAILABLE = bytes([0x20, 2, 1, 0]), bytes([0x20, 2, 0, 3])
# client ids, each with the place of the node that it connects to
Visits = Iterable[tuple[str, int]]


async def resume(cluster: Cluster, name: str, place: int) -> float:
    """Tries until the node lets the client in, and returns that time."""
    while True:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            reader, writer = await asyncio.open_connection(cluster.nodes[place].host, cluster.nodes[place].port)
            with contextlib.closing(writer):
                writer.write(connect(V311, name, clean=False, keep_alive=0))
                if (connack := await reader.readexactly(len(RESUMED))) == RESUMED:
                    return time.monotonic()
                assert connack == UNAVAILABLE, f"{name} got {connack.hex()}"
        await asyncio.sleep(RETRY_SECONDS)


def waits(cluster: Cluster, visits: Visits, since: float) -> list[float]:
    """All connect at once. Returns the seconds until each has its session."""

    async def resume_all() -> list[float]:
        async with asyncio.timeout(PATIENCE_SECONDS):
            return await asyncio.gather(*(resume(cluster, name, place) for name, place in visits))

    return [at - since for at in asyncio.run(resume_all())]


def elsewhere(names: Iterable[str], place: int) -> Visits:
    others = [other for other in PLACES if other != place]
    return [(name, others[number % len(others)]) for number, name in enumerate(names)]


@contextlib.contextmanager
def connected(cluster: Cluster, place: int, names: Iterable[str]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        node = cluster.nodes[place]
        for name in names:
            opened = stack.enter_context(contextlib.closing(node.endpoint.open(None)))
            opened.sendall(connect(V311, name, clean=False, keep_alive=0))
            assert opened.recv(len(RESUMED)) == RESUMED, f"{name} was not resumed"
        await_equal_tables(cluster)
        yield


def crash(cluster: Cluster, place: int, *, is_announced: bool) -> float:
    """Returns the time of the crash."""
    conf, began = shutil.copy(cluster.nodes[place].conf, cluster.directory / "crashed.yml"), time.monotonic()
    cluster.nodes[place].kill()
    if is_announced:
        # 0.7.0 refuses the command, as its unit does not have it
        announce_crash(conf, *store_flags(cluster.store, cluster.directory / str(place) / "store"))
    return began


def sessions(asked: argparse.Namespace) -> Figures:
    """The node has all sessions, and stays dead. Each has a queued message, and another one is published at the crash."""
    names = [devices.client_id(number) for number in range(2 * asked.clients)]
    moving, returning = names[: asked.clients], names[asked.clients :]
    with running(store="fjall") as cluster, ThreadPoolExecutor(1) as pool:
        place = follower(cluster)
        devices.fill([cluster.nodes[place]], asked.sessions)
        with contextlib.closing(client(cluster.nodes[place - 1])) as publisher:
            assert publisher.publish(devices.COMMON_FILTER, b"before", qos=1).reason == 0
            cluster.await_copies(seconds=PATIENCE_SECONDS)
            await_equal_tables(cluster)
            moves = waits(cluster, elsewhere(moving, place), time.monotonic())
            yield Figure("moves between healthy nodes, per second", healthy := len(moves) / (max(moves) - min(moves)))
            with connected(cluster, place, returning):
                began = crash(cluster, place, is_announced=False)
            publishing = pool.submit(publisher.publish, devices.COMMON_FILTER, b"after", qos=1)
            returns = waits(cluster, elsewhere(returning, place), began)
            assert publishing.result().reason == 0
        yield Figure("the first CONNACK after the crash, seconds", min(returns), "<", 3)
        yield Figure("the last one, seconds", max(returns))
        yield Figure("waiting clients that return, per second", len(returns) / (max(returns) - min(returns)), ">", healthy)


def backlog(asked: argparse.Namespace) -> Figures:
    """The node has the backlog, and restarts. Half of its connected clients go elsewhere, and the others wait for it."""
    names = [devices.client_id(number) for number in range(RESTART_CLIENTS)]
    sizes = (f"--sessions={BACKLOG_SESSIONS}", f"--messages={round(asked.gigabytes * 1e6)}", "--payload=1000", "--stall=600")
    limits = {"memory-max": "256MiB", "queued-bytes": 0}
    with running(store="fjall", mqtt={"limits": limits}) as cluster, ThreadPoolExecutor(1) as pool:
        place = follower(cluster)
        with contextlib.closing(Generator(*sizes)) as generator:
            require(generator.step("subscribe", cluster.nodes[place]))
            require(generator.step("fill", cluster.nodes[place]))
        devices.fill([cluster.nodes[place]], len(names))
        cluster.await_copies(seconds=PATIENCE_SECONDS)
        with connected(cluster, place, names):
            began = crash(cluster, place, is_announced=True)

        def restart() -> float:
            time.sleep(max(0, began + RESTART_SECONDS - time.monotonic()))
            cluster.nodes[place] = cluster.spawn(place, start_seconds=PATIENCE_SECONDS)
            cluster.await_ready(place, seconds=PATIENCE_SECONDS)
            cluster.await_copies(place, PATIENCE_SECONDS)
            return time.monotonic() - began

        restarting = pool.submit(restart)
        groups = {
            "goes elsewhere": elsewhere(names[::2], place),
            "goes elsewhere with a long queue": elsewhere(["backlog-0", "backlog-1"], place),
            "waits for the node": [(name, place) for name in names[1::2]],
        }
        seconds = iter(waits(cluster, [visit for visits in groups.values() for visit in visits], began))
        for what, visits in groups.items():
            yield Figure(f"the longest wait of a client that {what}, seconds", max(next(seconds) for _ in visits))
        yield Figure("until the copies are complete, seconds", restarting.result())


def main() -> None:
    scenarios = {each.__name__: each for each in (sessions, backlog)}
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster adoption", description=__doc__.splitlines()[0])
    parser.add_argument("--only", nargs="+", choices=scenarios, default=scenarios, help="these scenarios instead of all")
    parser.add_argument("--sessions", type=int, default=1_000_000, help="sessions: stored on the node (1000000)")
    parser.add_argument("--clients", type=int, default=5000, help="sessions: that connect at once (5000)")
    parser.add_argument("--gigabytes", type=float, default=5, help="backlog: queued on the node (5)")
    asked, holds = parser.parse_args(), True
    if not 2 <= asked.clients <= asked.sessions // 2:
        parser.error("--clients must be from 2 to half of --sessions")
    for name in asked.only:
        print(f"{name}: {scenarios[name].__doc__}", flush=True)
        for figure in scenarios[name](asked):
            holds &= figure.holds
            print(f"  {figure}", flush=True)
    raise SystemExit(not holds)


if __name__ == "__main__":
    main()
