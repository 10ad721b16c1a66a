# SPDX-License-Identifier: Apache-2.0
"""The log and the status name the longest queues near `queued-bytes`."""

import re

import yaml

from harness import V5
from harness.backup import Operator, url
from harness.ctl import Ctl
from harness.login import bearer, dashboard_command
from harness.servers.redis import store_flags
from harness.sessions import admitted, sleeper
from harness.waiting import until
from harness.wire import opened

WARNING = "near queued-bytes"


def test_a_node_warns_once_and_names_the_longest_queues_of_all_its_shards(spawn, tmp_path):
    operator = Operator(tmp_path)
    scraper = dashboard_command("token", tmp_path / "tokens", "scraper", "--role=metrics")
    conf = yaml.safe_dump({**operator.settings, "mqtt": {"limits": {"queued-bytes": 1_000_000}}})
    broker = spawn(conf=conf, arguments=store_flags("fjall", tmp_path / "store"), level="info", shards=8)
    ctl, (publisher, _) = Ctl(tmp_path, url(broker), "--token-file", operator.token_file), opened(broker)
    # only the last message takes the queues near the limit
    sizes = [50_000, 100_000, 150_000, 250_000, 400_000]
    names = [sleeper(broker, str(size)) for size in sizes]
    for size in sizes:
        assert publisher.publish(str(size), bytes(size), qos=1).reason == 0

    line = broker.await_line("WARN", WARNING)
    longest = ", ".join(rf"{name} \({size // 1024}\.\d KiB\)" for name, size in list(zip(names, sizes, strict=True))[:1:-1])
    assert re.search(f'longest="{longest}"', line), line
    queued, limit = broker.metric("corqtt_store_queued_bytes"), broker.metric("corqtt_store_queued_max_bytes")
    assert f"queued_bytes={queued} limit={limit} " in line
    named = re.compile(f"{WARNING}.* {longest}$", re.MULTILINE)
    until(lambda: ctl.run("status", status=None).stdout, named.search, "status names them")
    # that role may not list clients
    problems = str(bearer(broker, scraper).get("/api/v1/mqtt/stat/history"))
    assert WARNING in problems and names[-1] not in problems

    admitted(broker, V5, names[-1], clean=True)[0].close()
    until(lambda: ctl.run("status", status=None).stdout, lambda status: WARNING not in status, "the warning ends")
    assert sum(WARNING in line for line in broker.lines) == 1


def test_a_backlog_is_named_after_its_group(spawn, tmp_path):
    mqtt = {"limits": {"queued-bytes": 1_000_000}}
    broker = spawn(conf=yaml.safe_dump({"mqtt": mqtt}), arguments=store_flags("fjall", tmp_path / "store"), level="info")
    sleeper(broker, "$share/g/jobs")
    assert opened(broker)[0].publish("jobs", bytes(950_000), qos=1).reason == 0
    assert 'longest="$share/g/jobs (927.' in broker.await_line("WARN", WARNING)
