# SPDX-License-Identifier: Apache-2.0
"""A single broker with a damaged file: it keeps running, alters no message, and reports each loss."""

import contextlib
import functools
import subprocess

import pytest
import yaml

from durability.damage import kinds
from harness import DEADLINE, Deadline
from harness.broker import SpawnedBroker, binary
from harness.cluster import Cluster, get
from harness.faults.scrubbing import EVENTS, LIMITS, own_scrub, scrub, send, store_queues, take_queue, write_filler
from harness.servers.redis import store_flags

SESSIONS, MESSAGES = 6, 800
QUICK = {"fjall-table-flip-stopped", "fjall-blob-zero-running", "fjall-journal-truncate-stopped", "redb-file-zero-running"}


def settings(store, directory):
    flags = store_flags(store, directory / "store")
    return {"conf": yaml.safe_dump({"mqtt": LIMITS, **EVENTS}), "arguments": flags, "level": "info"}


@pytest.fixture(scope="module")
def filled(tmp_path_factory):
    """By store, the directory of a broker that was killed, and its sessions."""

    @functools.cache
    def fill(store):
        directory = tmp_path_factory.mktemp(store)
        broker = SpawnedBroker(**settings(store, directory))
        try:
            topics = store_queues(broker, SESSIONS, MESSAGES - 100)
            if store == "fjall":
                # a repair would otherwise find all rows in the first journal too
                write_filler(broker, 70)
                deadline = Deadline("fjall deletes its first journal")
                while (directory / "store/fjall/0.jnl").exists():
                    deadline.pause()
            send(broker, topics, range(MESSAGES - 100, MESSAGES))
            assert scrub(broker) == []
        finally:
            broker.kill()
        kinds.assert_all_known(directory, kinds.of_broker(store))
        return directory, topics

    return fill


def missing(broker, topics, messages=MESSAGES):
    return sum(messages - len(take_queue(broker, *each)) for each in topics.items())


@pytest.mark.parametrize(("store", "kind", "how", "state"), list(kinds.cases(kinds.of_broker, QUICK)))
def test_every_loss_is_reported(spawn, filled, tmp_path, request, store, kind, how, state):
    template, topics = filled(store)
    kinds.reset(tmp_path, template)
    if state == "running" or kind == "reserve":
        broker = spawn(**settings(store, tmp_path))
        if state == "stopped":
            broker.kill()
    kinds.damage(tmp_path, kinds.of_broker(store)[kind], how, request.node.name)
    if state == "running":
        scrub(broker)
        assert broker.starts <= 2, broker.log_tail()
        broker.kill()

    broker = spawn(**settings(store, tmp_path))
    lost = missing(broker, topics)
    findings = scrub(broker)
    print(broker.log_tail(), lost, findings)
    assert broker.starts <= 2
    reported = [each for each in findings if "nothing is lost" not in each["outcome"]]
    assert not lost or reported
    assert not lost or kind in kinds.ENGINES[store]
    broker.stop()

    # the repair is final
    broker = spawn(**settings(store, tmp_path))
    findings = own_scrub(broker)["findings"]
    assert scrub(broker) == findings
    assert broker.starts == 1


@pytest.mark.full
@pytest.mark.parametrize(("store", "kind"), [("fjall", "table"), ("fjall", "blob"), ("redb", "file")])
def test_one_bit_costs_at_most_a_hundredth_of_100_mb(spawn, tmp_path, store, kind):
    sessions, messages = 1000, 95
    broker = spawn(**settings(store, tmp_path))
    topics = store_queues(broker, sessions, messages)
    broker.stop()
    kinds.damage(tmp_path, kinds.of_broker(store)[kind], "flip", kind)
    broker = spawn(**settings(store, tmp_path))
    scrub(broker)
    lost = missing(broker, topics, messages)
    print(f"lost {lost} of {sessions * messages}")
    assert lost <= sessions * messages / 100


def test_a_sigterm_outlasts_the_restart_for_a_repair(tmp_path):
    # a node drains for that long only while a peer runs
    cluster = Cluster(
        2, directory=tmp_path, store="fjall", at_once=True, cluster={"replicas": 1}, env={"CORQTT_DRAIN_DELAY": "600"}
    )
    try:
        node = cluster.nodes[1]
        node.terminate()
        node.await_line("server draining")
        kinds.damage(tmp_path / "1", kinds.of_broker("fjall")["catalogue"], "flip", 1)
        # the restart may come before the answer
        with contextlib.suppress(ConnectionError):
            get(node, "/api/v1/scrub", method="POST")
        node.await_line("begins anew to repair")
        assert node.wait() == 0
    finally:
        cluster.kill()


def offline(*arguments):
    return subprocess.run([binary(), "store", *map(str, arguments)], capture_output=True, text=True, timeout=DEADLINE, check=False)


def test_a_check_names_the_file_and_a_dump_goes_past_it(spawn, filled, tmp_path):
    template, topics = filled("fjall")
    kinds.reset(tmp_path, template)
    kinds.damage(tmp_path, kinds.of_broker("fjall")["blob"], "zero", 1)
    flags = store_flags("fjall", tmp_path / "store")
    checked, dumped = offline("check", *flags), offline("dump", *flags)
    assert (checked.returncode, dumped.returncode) == (1, 1)
    assert "/blobs/" in checked.stdout

    (tmp_path / "dump").write_text(dumped.stdout)
    flags = store_flags("redb", tmp_path / "loaded")
    loaded = offline("load", tmp_path / "dump", *flags)
    lost = missing(spawn(arguments=flags), topics)
    assert 0 < lost < 100
    assert f"{lost} queued messages are missing" in loaded.stdout
