# SPDX-License-Identifier: Apache-2.0
"""The buffers, waiting events and dead letters that releases before 0.7.0 kept in files move into the store.

tests/releases/upgrade kills a broker amid a long migration. The tests here take the worst moment for that: the store has all that
a file has, and the file has lost none of it.
"""

import contextlib
import gzip
import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from harness.backup import operator
from harness.broker import ROOT, SpawnedBroker
from harness.login import bearer
from harness.ports import free_ports
from harness.problems import LETTERS, letters
from harness.releases.archives import BEFORE_0_6, BEFORE_0_7, each_release, three_nodes, unpack
from harness.releases.old_files import await_no_old_files, old_files
from harness.servers.receiver import Receiver
from harness.waiting import until
from releases.compatibility import events, handed_over
from releases.compatibility import letters as released_letters

LISTS = ROOT / "tests/services/events/lists-format-1"


@contextlib.contextmanager
def put_back(folder: Path):
    """The old files are as before at the end."""
    contents = {path: path.read_bytes() for path in old_files(folder)}
    assert contents
    yield
    for path, content in contents.items():
        path.write_bytes(content)


def nobody():
    """A bridge's remote that is away."""
    return SimpleNamespace(port=free_ports(1)[0])


@pytest.mark.full
@each_release(released_letters.ARCHIVE, among=BEFORE_0_7)
@pytest.mark.parametrize("is_repeated", [False, True], ids=["once", "repeated"])
def test_the_store_has_the_letters_and_the_waiting_events_once(release, tmp_path, is_repeated):
    folder = unpack(release / released_letters.ARCHIVE, tmp_path / "site")
    with contextlib.closing(Receiver().open()) as receiver, put_back(folder) if is_repeated else contextlib.nullcontext():
        receiver.answer = lambda request: 500 if request.events[0]["clientid"] == "waiting" else 200
        with released_letters.running(folder, receiver, nobody()) as broker:
            await_no_old_files(folder)
            broker.stop()
    released_letters.verify(folder)
    await_no_old_files(folder)


@pytest.mark.full
@each_release(handed_over.ARCHIVE, among=BEFORE_0_7)
def test_a_cluster_that_repeats_its_migration_sends_each_event_with_its_id(release, tmp_path):
    folder = unpack(release / handed_over.ARCHIVE, tmp_path / "nodes")
    released = json.loads((folder / handed_over.RELEASED).read_text())
    with put_back(folder), three_nodes(folder, kind=handed_over.Nodes, receiver=Receiver(), remote=nobody()):
        await_no_old_files(folder)
    with handed_over.running(folder) as (cluster, receiver, _):

        def first_copies() -> dict[str, list[dict]]:
            return {
                key: list({of["webhook-id"]: of for of in story}.values()) for key, story in handed_over.stories(receiver).items()
            }

        def is_complete(found: dict[str, list[dict]]) -> bool:
            return all(len(found.get(key, ())) >= len(story) for key, story in released["events"].items())

        for key, story in until(first_copies, is_complete, "all events have come").items():
            handed_over.assert_kept(released["events"][key], story)
        await_no_old_files(folder)
        handed_over.assert_kept(released["letters"], handed_over.all_letters(bearer(cluster.nodes[0], operator().token)))


@each_release(events.ARCHIVE, *BEFORE_0_6, among=BEFORE_0_7)
def test_with_the_memory_store_a_buffer_goes_only_once_it_is_delivered(release, tmp_path):
    folder = unpack(release / events.ARCHIVE, tmp_path / "data")
    with contextlib.closing(Receiver().open()) as receiver:

        def published(requests) -> dict[str, str]:
            return {of["payload"]: of["id"] for request in list(requests) for of in request.events if "payload" in of}

        receiver.answer = lambda _request: 503
        with events.running(folder, "single", receiver, "memory"):
            tried = until(lambda: published(receiver.requests), bool, "the buffer's events are tried")
        assert "webhook.redb" in [path.name for path in old_files(folder / "single")]

        receiver.answer = lambda _request: 200
        with events.running(folder, "single", receiver, "memory"):
            await_no_old_files(folder / "single")
        sent = published(receiver.accepted)
        assert sent.keys() == {"early", "gone", "late"}
        assert tried.items() <= sent.items()


@pytest.mark.full
def test_with_the_memory_store_the_lists_go_only_once_they_are_done_with(spawn, tmp_path):
    for name in ("dead-letters.redb", "webhooks/backend/waiting.redb"):
        (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(gzip.decompress((LISTS / f"{path.name}.gz").read_bytes()))
    files = old_files(tmp_path)
    with contextlib.closing(Receiver()) as receiver:

        def start(count: int) -> SpawnedBroker:
            """A broker that lists so many sources of letters."""
            settings = {"events": {"path": str(tmp_path), "webhooks": [receiver.webhook(events=["message.publish"])]}}
            broker = spawn(conf=yaml.safe_dump(settings | operator().settings), arguments=["--storage-way=memory"], level="info")
            assert len(bearer(broker, operator().token).get(LETTERS)) == count
            return broker

        start(2).kill()
        start(2).stop()
        assert old_files(tmp_path) == files

        receiver.open()
        broker = start(2)
        assert [event["clientid"] for event in receiver.await_events(3)] == ["waits"] * 3
        assert bearer(broker, operator().token).post(f"{LETTERS}/resend", source="webhook/backend")["sent"] == 1
        until(lambda: old_files(tmp_path), [tmp_path / "dead-letters.redb"].__eq__, "only the bridge's letter is left")
        broker.kill()

        admin = bearer(start(1), operator().token)
        assert [letter["topic"] for letter in letters(admin, "bridge/hub")] == ["big"]
        admin.delete(f"{LETTERS}/messages", source="bridge/hub")
        await_no_old_files(tmp_path)
        assert len(receiver.events) == 4
