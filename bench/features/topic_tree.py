# SPDX-License-Identifier: Apache-2.0
"""Uses the dashboard's topic tree in Chromium under load: the latency of a click, long tasks, and the heap over time.

The tree begins with the retained topics, all in one open branch. Messages go first to those topics, and then to ever new ones.
"""

import argparse
import contextlib
import itertools
import json
import multiprocessing
import random
import re
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import yaml
from playwright.sync_api import CDPSession, Page, expect, sync_playwright

from harness import DEADLINE, V5
from harness.broker import SpawnedBroker
from harness.figure import Figure, Figures
from harness.wire import opened, publish
from operations.dashboard.tree import item, log_in, open_tree, operators, retain

BATCHES_PER_SECOND = 100
HEAP_SAMPLES = 10
# Event Timing reports the time from the input to the next paint, for events that take 16 ms or more.
OBSERVERS = """() => {
  window.measured = { clicks: new Map(), tasks: [] };
  const observe = (options, handle) => new PerformanceObserver((list) => list.getEntries().forEach(handle)).observe(options);
  observe({ type: 'longtask' }, ({ duration }) => measured.tasks.push(duration));
  observe({ type: 'event', durationThreshold: 16 }, ({ interactionId: id, duration }) => {
    if (id) measured.clicks.set(id, Math.max(duration, measured.clicks.get(id) ?? 0));
  });
}"""
TAKE = """() => {
  const taken = [[...measured.clicks.values()], measured.tasks.splice(0)];
  measured.clicks.clear();
  return taken;
}"""


def reading(number: int) -> bytes:
    values = {"temperature": round(random.gauss(21, 2), 1), "humidity": random.randrange(100), "state": "running", "seq": number}
    return json.dumps(values).encode()


def topic(number: int) -> str:
    return f"fleet/device-{number}/state"


def send_forever(broker: SpawnedBroker, rate: int, topics: int, are_new: bool) -> None:
    client, _ = opened(broker, V5, "load", keep_alive=0)
    serial = itertools.count(topics)
    while True:
        began = time.monotonic()
        for batch in range(1, BATCHES_PER_SECOND + 1):
            numbers = itertools.islice(serial, rate // BATCHES_PER_SECOND)
            client.send(*(publish(V5, topic(n if are_new else random.randrange(topics)), reading(n)) for n in numbers))
            time.sleep(max(0, began + batch / BATCHES_PER_SECOND - time.monotonic()))


@contextlib.contextmanager
def load(*arguments: object) -> Iterator[None]:
    sender = multiprocessing.get_context("fork").Process(target=send_forever, args=arguments, daemon=True)
    sender.start()
    try:
        yield
    finally:
        sender.kill()
        sender.join()


def number_in(page: Page, selector: str, pattern: str) -> int:
    found = re.search(pattern, page.locator(selector).text_content())
    return int(found[1].replace(",", "")) if found else 0


def heap_mib(session: CDPSession) -> float:
    session.send("HeapProfiler.collectGarbage")
    return session.send("Runtime.getHeapUsage")["usedSize"] / 2**20


def cpu_and_wall_seconds(session: CDPSession) -> tuple[float, float]:
    """The CPU time is that of the page's main thread."""
    metrics = {metric["name"]: metric["value"] for metric in session.send("Performance.getMetrics")["metrics"]}
    return metrics["ThreadTime"], metrics["Timestamp"]


def click_around(page: Page, seconds: float) -> int:
    """Scrolls anywhere and clicks a row, which opens a branch or shows a topic. Returns the number of clicks."""
    box, end, clicks = page.locator("#tree").bounding_box(), time.monotonic() + seconds, 0
    while time.monotonic() < end:
        page.evaluate("() => { const tree = document.querySelector('#tree'); tree.scrollTop = Math.random() * tree.scrollHeight; }")
        for offset in (0, 28):
            page.wait_for_timeout(random.uniform(100, 300))
            page.mouse.click(box["x"] + 150, box["y"] + box["height"] / 2 + offset)
            clicks += 1
    page.wait_for_timeout(200)
    return clicks


def measure(page: Page, name: str, seconds: float) -> Figures:
    skipped = r"([\d,]+) messages? skipped"
    skipped_before = number_in(page, "#limits", skipped)
    session = page.context.new_cdp_session(page)
    session.send("Performance.enable")
    latencies, tasks, heaps, cpu_shares = [], [], [], []
    for _ in range(HEAP_SAMPLES):
        # The forced collection is a long task that no user has.
        page.wait_for_timeout(300)
        page.evaluate(TAKE)
        cpu_before, wall_before = cpu_and_wall_seconds(session)
        clicks = click_around(page, seconds / HEAP_SAMPLES)
        cpu, wall = cpu_and_wall_seconds(session)
        cpu_shares.append((cpu - cpu_before) / (wall - wall_before))
        slow, long_tasks = page.evaluate(TAKE)
        latencies += slow + [16] * (clicks - len(slow))
        tasks += long_tasks
        heaps.append(heap_mib(session))
    print(f"{name}: heap after garbage collection over time, MiB: {' '.join(f'{heap:.0f}' for heap in heaps)}")
    print(f"{name}: the page says:", *page.locator("#topics .total, #limits p").all_text_contents(), sep="\n  ")
    yield Figure(f"{name}: click to paint, median of {len(latencies)}, ms", statistics.median(latencies))
    yield Figure(f"{name}: click to paint, p95, ms", statistics.quantiles(latencies, n=20, method="inclusive")[-1], "<", 200)
    yield Figure(f"{name}: tasks above 50 ms", len(tasks))
    yield Figure(f"{name}: longest task, ms", max(tasks, default=0), "<", 500)
    yield Figure(f"{name}: CPU time of the main thread, % of a core", 100 * statistics.mean(cpu_shares))
    yield Figure(f"{name}: largest heap, MiB", max(heaps), "<", 160)
    yield Figure(f"{name}: messages that the stream dropped", number_in(page, "#limits", skipped) - skipped_before)


def run(page: Page, broker: SpawnedBroker, flags: argparse.Namespace) -> Figures:
    with contextlib.closing(opened(broker, V5, "seed", keep_alive=0)[0]) as client:
        retain(client, {topic(number): reading(number) for number in range(flags.topics)})
    log_in(page, broker)
    with load(broker, flags.rate, flags.topics, False):
        began = time.monotonic()
        open_tree(page, broker)
        yield Figure("time until all retained topics are in the tree, s", time.monotonic() - began)
        yield Figure("topics in the tree", number_in(page, "#topics .total", r"([\d,]+) topic"), "=", flags.topics)
        page.evaluate(OBSERVERS)
        item(page, "fleet").click()
        page.wait_for_timeout(1000)
        yield Figure("first opening of the branch with all topics, ms", max(page.evaluate(TAKE)[0], default=16), "<", 500)
        yield from measure(page, "same topics", flags.seconds)
    with load(broker, flags.rate, flags.topics, True):
        yield from measure(page, "new topics", flags.new_seconds)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh topic-tree", description=__doc__)
    parser.add_argument("--topics", type=int, default=50_000, help="that are retained (50000)")
    parser.add_argument("--rate", type=int, default=1000, help="messages a second (1000)")
    parser.add_argument("--seconds", type=float, default=60, help="of messages to the same topics (60)")
    parser.add_argument("--new-seconds", type=float, default=180, help="of messages to new topics (180)")
    flags = parser.parse_args()
    program = shutil.which("chromium") or sys.exit("chromium is not in the PATH; install it")
    expect.set_options(timeout=DEADLINE * 1000)
    with tempfile.TemporaryDirectory() as directory, sync_playwright() as playwright, contextlib.ExitStack() as stack:
        broker = SpawnedBroker(conf=yaml.safe_dump(operators(Path(directory))), level="info")
        stack.callback(broker.kill)
        browser = playwright.chromium.launch(executable_path=program, args=["--disable-gpu"])
        holds = True
        for figure in run(browser.new_page(viewport={"width": 1440, "height": 900}), broker, flags):
            print(figure, flush=True)
            holds &= figure.holds
    return int(not holds)


if __name__ == "__main__":
    sys.exit(main())
