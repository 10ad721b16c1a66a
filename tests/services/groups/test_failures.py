# SPDX-License-Identifier: Apache-2.0
"""A job ends with an acknowledgement or as a dead letter, and nothing else empties a backlog."""

import json
import random
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import yaml

from harness import V5
from harness.backup import url
from harness.client import Client
from harness.ctl import Ctl
from harness.login import bearer
from harness.site import Site, dropped
from harness.tenants import listeners, put
from harness.traffic.crew import HANGS, Crew
from harness.waiting import until
from harness.wire import PUBACK, PUBCOMP, PUBLISH, PUBREC, ack, opened, persistent
from services.groups.supervisor import Supervisor
from services.groups.test_backlog import in_tenant
from services.groups.test_operators import BACKLOG, WORKERS, await_group, numbers, series, start, told
from services.groups.test_removed import PROBE, await_no_subscriber

__all__ = ["start"]
pytestmark = pytest.mark.full

Start = Callable[..., Site]
DECLARED = {"declared": [WORKERS]}
SOURCE = "group/workers"
LARGE = 600_000
NOT_AUTHORIZED, IMPLEMENTATION_SPECIFIC_ERROR = 0x87, 0x83


def count_letters(site: Site) -> int:
    return sum(row["count"] for row in site.api.get("/api/v1/dead-letters"))


def has_letters(site: Site, count: int) -> Callable[[], bool]:
    """Asks ten times a second, so that the workers have time to work."""
    asked_at = 0.0

    def fact() -> bool:
        nonlocal asked_at
        if time.monotonic() < asked_at + 0.1:
            return False
        asked_at = time.monotonic()
        return count_letters(site) >= count

    return fact


def letters(site: Site, count: int, *more: str) -> list[dict[str, Any]]:
    site.crew.until(has_letters(site, count), f"{count} dead letters")
    return site.ctl.json("dead-letters", SOURCE, "-n", 1000, *more)


def reopen(site: Site) -> None:
    """A restart gives the nodes other ports."""
    site.api = bearer(site.nodes[-1], site.token)
    site.ctl = Ctl(site.directory.parent, url(site.nodes[-1]), "--token-file", site.token_file)


def said(site: Site, *command: str) -> str:
    return site.ctl.run(*command, status=None).stdout


@pytest.mark.parametrize("clean", [True, False], ids=["clean", "persistent"])
@pytest.mark.parametrize("strategy", ["round-robin", "hash-topic"])
def test_a_job_that_crashes_its_only_worker_is_set_aside_and_can_be_sent_again(start: Start, clean: bool, strategy: str) -> None:
    site = start(DECLARED | {"attempts": {"workers": 6}, "strategy": strategy})
    crew = site.crew
    crew.publish(50, key=lambda number: str(number % 5))
    supervisor = Supervisor(crew, 1, {10}.__contains__, clean=clean)
    supervisor.until(has_letters(site, 1), "the job is set aside", 60)
    supervisor.until(lambda: len(set(crew.done)) == 49, "the other jobs are done")
    (letter,) = letters(site, 1)
    assert (numbers([letter]), letter["topic"]) == ([10], "jobs/0")
    assert letter["reason"].startswith("max-attempts")
    assert 4 <= supervisor.crashes[10] <= 6
    status = site.ctl.run("status", status=1).stdout
    assert f"corqtt ctl dead-letters {SOURCE} --resend" in status
    assert '"jobs/0"' in status
    await_group(site, dead_letters=1, dead_letter_source=SOURCE, max_attempts=6, backlog=0, held=0)

    bystander = crew.publisher()
    bystander.subscribe("jobs/#", qos=1)
    supervisor.is_fatal = lambda _: False
    assert site.ctl.json("dead-letters", SOURCE, "--resend")["sent"] == 1
    supervisor.until(lambda: 10 in crew.done, "the job is done")
    assert (count_letters(site), list(bystander.inbox)) == (0, [])


SCATTERED, IN_A_ROW = set(random.Random(127).sample(range(10_000), 10)), set(range(5000, 5010))


@pytest.mark.parametrize("clean", [True, False], ids=["clean", "persistent"])
@pytest.mark.parametrize(
    ("strategy", "fatal", "deployments"),
    [("round-robin", SCATTERED, 0), ("round-robin", SCATTERED, 3), ("round-robin", IN_A_ROW, 0), ("hash-topic", IN_A_ROW, 0)],
    ids=["scattered", "deployments", "in-a-row", "in-one-key"],
)
def test_exactly_the_fatal_jobs_among_ten_thousand_become_dead_letters(
    start: Start, clean: bool, strategy: str, fatal: set[int], deployments: int
) -> None:
    site = start(DECLARED | {"strategy": strategy})
    crew = site.crew
    supervisor = Supervisor(crew, 4, fatal.__contains__, clean=clean)
    crew.publish(10_000, key=lambda number: 0 if number in fatal else number % 50)
    for step in range(4 * deployments):
        supervisor.until(lambda step=step: len(crew.done) >= 700 * (step + 1), "the next worker is due", 120)
        supervisor.replace(step % 4)
    supervisor.until(lambda: len(set(crew.done)) == 9990, "the other jobs are done", 120)
    supervisor.until(has_letters(site, 10), "the fatal jobs are set aside", 120)
    await_group(site, backlog=0, held=0)
    assert sorted(numbers(letters(site, 10))) == sorted(fatal)
    assert set(crew.done) == set(range(10_000)) - fatal
    print("crashes", sum(supervisor.crashes.values()), "repeated", len(crew.done) - 9990)


@pytest.mark.parametrize("clean", [True, False], ids=["clean", "persistent"])
@pytest.mark.parametrize("strategy", ["round-robin", "sticky"])
def test_an_outage_sets_jobs_aside_one_by_one_and_they_come_back_only_by_command(start: Start, clean: bool, strategy: str) -> None:
    site = start(DECLARED | {"max-attempts": 5, "strategy": strategy})
    crew = site.crew
    crew.publish(3)
    supervisor = Supervisor(crew, 1, lambda _: True, clean=clean)
    supervisor.until(has_letters(site, 3), "the jobs are set aside", 30)
    assert supervisor.crashes.total() >= 2 + 3 * 3
    supervisor.is_fatal = lambda _: False
    crew.publish(3)
    supervisor.until(lambda: len(crew.done) == 3, "the new jobs are done")
    assert (sorted(crew.done), count_letters(site)) == ([3, 4, 5], 3)
    site.ctl.run("dead-letters", SOURCE, "--resend")
    supervisor.until(lambda: len(crew.done) == 6, "all jobs are done")


def test_an_outage_sets_nothing_aside_and_keeps_the_order_without_a_limit_of_attempts(start: Start) -> None:
    site = start(DECLARED | {"max-attempts": 0, "strategy": "sticky"})
    crew = site.crew
    supervisor = Supervisor(crew, 1, lambda _: True, clean=True)
    crew.publish(20, via=[crew.publisher()])
    supervisor.until(lambda: supervisor.crashes[0] > 25, "the first job fails often", 60)
    supervisor.is_fatal = lambda _: False
    supervisor.until(lambda: len(crew.done) == 20, "all jobs are done")
    assert (count_letters(site), crew.done) == (0, list(range(20)))


@pytest.mark.parametrize(("clean", "workers"), [(True, 1), (False, 1), (True, 3)], ids=["clean", "persistent", "three"])
@pytest.mark.parametrize("strategy", ["sticky", "hash-topic"])
def test_the_only_key_goes_on_behind_its_fatal_jobs(start: Start, strategy: str, clean: bool, workers: int) -> None:
    site = start(DECLARED | {"max-attempts": 5, "strategy": strategy})
    crew, fatal = site.crew, [10, 11]
    # most of this backlog is only in the store while no worker is connected
    crew.publish(300, via=[crew.publisher()], padding=1000)
    supervisor = Supervisor(crew, workers, fatal.__contains__, clean=clean)
    supervisor.until(lambda: len(set(crew.done)) == 298, "the other jobs are done", 90)
    supervisor.until(has_letters(site, 2), "both jobs are set aside")
    assert sorted(numbers(letters(site, 2))) == fatal
    assert list(dict.fromkeys(crew.done)) == [number for number in range(300) if number not in fatal]


@pytest.mark.parametrize(("keys", "fatal", "outage_crashes"), [(3, [0], 8), (10, [0], 10), (10, [0, 1, 2, 3, 4], 0)])
def test_fatal_jobs_keep_no_other_key_from_its_only_worker(start: Start, keys: int, fatal: list[int], outage_crashes: int) -> None:
    site = start(DECLARED | {"max-attempts": 0, "strategy": "hash-topic"})
    crew = site.crew
    crew.publish(30, via=[crew.publisher()], key=lambda number: number % keys)
    supervisor = Supervisor(crew, 1, lambda _: True, clean=True)
    supervisor.until(lambda: supervisor.crashes.total() >= outage_crashes, "the outage passes", 60)
    supervisor.is_fatal = fatal.__contains__
    free = {number for number in crew.accepted if number % keys not in fatal}
    supervisor.until(lambda: set(crew.done) == free, "the other keys are done", 60)


def test_a_job_that_hangs_its_worker_again_holds_up_no_other_key(start: Start) -> None:
    site = start(DECLARED | {"max-attempts": 0, "strategy": "hash-topic"})
    crew = site.crew
    supervisor = Supervisor(crew, 2, {0}.__contains__, clean=False)
    crew.publish(1, key=lambda _: "fatal")
    while supervisor.crashes[0] < 8:
        crew.publish(20, via=[crew.publisher()], key=str)
        supervisor.until(lambda: len(set(crew.done)) == len(crew.accepted) - 1, "the other jobs are done", 30)
    crew.until(lambda: any(worker.held == [0] for worker in supervisor.workers), "a worker has the job")
    (other,) = [worker for worker in supervisor.workers if worker.held != [0]]
    other.job_seconds = 0
    crew.await_done(crew.publish(40, key=str))


@pytest.mark.parametrize("windows", [{}, {"workers": 1}], ids=["paced", "one-by-one"])
@pytest.mark.parametrize("strategy", ["round-robin", "sticky"])
def test_a_fatal_qos_2_job_of_a_persistent_worker_is_set_aside(start: Start, strategy: str, windows: dict[str, int]) -> None:
    """The worker does a job before PUBREC, as paho for Go does."""
    site = start(DECLARED | {"max-attempts": 5, "strategy": strategy, "windows": windows})
    crew, done, crashes = site.crew, set(), 0
    worker = opened(site.nodes[0], V5, "bound", **persistent(V5))[0]
    worker.subscribe(crew.filter, 2)
    crew.publish(20, via=[crew.publisher()], qos=2)
    while len(done) < 19 or crashes < 5:
        packet = worker.receive()
        if packet.kind != PUBLISH:
            worker.send(ack(PUBCOMP, packet.pid))
        elif (number := int(packet.payload)) != 5:
            done.add(number)
            worker.send(ack(PUBREC, packet.pid))
        else:
            crashes += 1
            assert crashes < 10
            worker.close()
            worker = opened(site.nodes[crashes % len(site.nodes)], V5, "bound", **persistent(V5))[0]
    assert numbers(letters(site, 1)) == [5]


def test_a_job_keeps_its_attempts_and_its_age_through_restarts_which_are_no_attempts(start: Start) -> None:
    site = start(DECLARED | {"max-attempts": 8})
    crew = site.crew
    crew.publish(1)
    until(lambda: site.api.get("/api/v1/group", **WORKERS)["age_seconds"], (3).__le__, "the job has waited")
    (before,) = site.api.get(BACKLOG, **WORKERS)["items"]
    supervisor = Supervisor(crew, 1, {0}.__contains__, clean=True)
    supervisor.until(lambda: supervisor.crashes[0] == 4, "four attempts fail")
    crew.until(lambda: supervisor.workers[0].held, "the worker has the job")
    site.restart("stop")
    reopen(site)
    (after,) = until(lambda: site.api.get(BACKLOG, **WORKERS)["items"], bool, "the job waits")
    assert after["arrived_at"] == before["arrived_at"]

    supervisor = Supervisor(crew, 1, {0}.__contains__, clean=True)
    supervisor.until(has_letters(site, 1), "the job is set aside")
    (letter,) = letters(site, 1)
    assert (letter["reason"], supervisor.crashes[0]) == ("max-attempts: it came back 8 times", 4)


def test_a_qos_2_job_keeps_its_attempts_and_its_place_through_a_restart(start: Start) -> None:
    site = start(DECLARED | {"max-attempts": 8, "strategy": "sticky"})
    crew, session = site.crew, {"client_id": "bound", **persistent(V5)}
    worker = opened(site.nodes[0], V5, **session)[0]
    worker.subscribe(crew.filter, 2)
    crew.publish(3, via=[crew.publisher()], qos=2)

    def receive(count: int) -> list[tuple[int, int]]:
        jobs = [worker.expect_message(acknowledge=False) for _ in range(count)]
        worker.expect_alive()
        return [(int(job.payload), job.pid) for job in jobs]

    held = receive(3)
    for count in (3, 1, 1, 1):
        worker.close()
        # CONNACK follows the commit of the attempt
        worker = opened(site.nodes[0], V5, **session)[0]
        assert receive(count) == held[:count]
    site.restart("kill")
    reopen(site)
    worker = opened(site.nodes[0], V5, **session)[0]
    assert receive(1) == held[:1]
    worker.close()
    until(lambda: said(site, "why", "bound"), lambda text: "attempt 5 at" in text, "the count goes on")
    worker = opened(site.nodes[0], V5, **session)[0]
    jobs = [worker.expect_message() for _ in held]
    assert [(int(job.payload), job.pid) for job in jobs] == held


@pytest.mark.parametrize(("qos", "kind"), [(1, PUBACK), (2, PUBREC)])
@pytest.mark.parametrize("clean", [True, False], ids=["clean", "persistent"])
def test_an_error_code_makes_a_dead_letter_that_outlasts_a_crash(start: Start, qos: int, kind: int, clean: bool) -> None:
    # a declared group grants a clean member no QoS 2
    site = start()
    site.crew.scale_to_zero(1)
    site.crew.publish(50, qos=qos)
    worker = opened(site.nodes[0], V5, "picky", **({} if clean else persistent(V5)))[0]
    worker.subscribe(site.crew.filter, qos)
    for _ in range(50):
        worker.send(ack(kind, worker.expect_message(acknowledge=False).pid, 0x80))
    found = letters(site, 50)
    assert sorted(numbers(found)) == list(range(50))
    assert {(letter["client_id"], "0x80" in letter["reason"]) for letter in found} == {("picky", True)}
    site.nodes[0].await_line("job becomes a dead letter")
    await_group(site, backlog=0, held=0)
    assert dropped(site.nodes, "refused-by-client") == 0
    site.restart("kill")
    reopen(site)
    site.crew.hire(qos=qos)
    until(lambda: count_letters(site), (50).__le__, "the letters are back")
    site.ctl.run("dead-letters", SOURCE, "--resend")
    site.crew.await_done()


def test_a_resend_gives_each_letter_out_once_although_it_is_refused_again(start: Start) -> None:
    site = start(DECLARED)
    crew = site.crew
    workers = [crew.hire(HANGS, clean=True) for _ in site.nodes]
    refused = []

    def has_refused(count: int) -> bool:
        for worker in workers:
            while worker.inbox:
                refused.append(worker.inbox.popleft())
                worker.paho.socket().sendall(ack(PUBACK, refused[-1].mid, 0x80))
        return len(refused) >= count

    crew.publish(40)
    crew.until(lambda: has_refused(40), "the jobs are refused")
    letters(site, 40)
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(site.ctl.json, "dead-letters", SOURCE, "--resend")
        crew.until(lambda: has_refused(80) and answer.done(), "the command ends", 30)
    assert (answer.result()["sent"], len(letters(site, 40)), len(refused)) == (40, 40, 80)


def test_the_letters_of_a_key_are_sent_again_in_their_order_from_all_nodes(start: Start) -> None:
    site = start(DECLARED | {"strategy": "sticky"})
    crew = site.crew
    for turn in range(4):
        worker = opened(site.nodes[-turn % len(site.nodes)])[0]
        worker.subscribe(crew.filter, 1)
        for _ in crew.publish(3, via=[crew.publisher()]):
            worker.send(ack(PUBACK, worker.expect_message(acknowledge=False).pid, 0x80))
        letters(site, 3 * turn + 3)
        await_group(site, backlog=0, held=0)
        worker.close()
    site.ctl.run("dead-letters", SOURCE, "--resend")
    crew.hire()
    crew.await_done()
    assert crew.done == list(range(12))


def test_a_clean_worker_of_a_declared_group_is_not_told_that_it_misses_jobs(start: Start) -> None:
    site = start(DECLARED)
    worker = site.crew.hire(clean=True)
    for _ in range(3):
        worker.disconnect()
        worker.connect().subscribe(site.crew.filter, qos=1)
    assert "has missed" not in said(site, "why", worker.id)
    assert "it misses" not in said(site, "status")


def test_jobs_that_no_member_may_read_follow_a_change_of_the_rules(start: Start, tmp_path: Path) -> None:
    def write(rules: dict[str, str]) -> None:
        users = {"worker": {"password": "worker", "acl": {"#": "readwrite", **rules}}}
        users["source"] = {"password": "source", "acl": {"#": "write"}}
        (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))

    write({"jobs/secret": "deny"})
    site = start(DECLARED, {"auth": {"way": 1, "datasource": "file", "conf-path": str(tmp_path / "users.yml")}})
    crew = site.crew
    crew.hire(user="worker")
    crew.publish(3, via=[crew.publisher(user="source")], key=lambda _: "secret")
    await_group(site, declined=3)
    write({})
    site.ctl.run("reload")
    crew.await_each_done_once()


def test_status_names_no_user_for_the_jobs_of_a_declared_group(start: Start) -> None:
    site = start(DECLARED)
    site.crew.publish(2, message_expiry_interval=1)
    status = until(lambda: said(site, "status"), lambda text: f'group "{site.crew.filter}"' in text, "the jobs expire")
    assert "group-1-declared" not in status


def test_the_qos_2_jobs_of_a_session_that_ends_are_dead_letters(start: Start) -> None:
    """paho gives a job to the application after PUBREL."""
    site = start(DECLARED)
    crew = site.crew
    victim = crew.hire(HANGS, qos=2)
    crew.publish(20, qos=2)
    crew.until(lambda: len(victim.held) == 4, "the worker holds its window")
    victim.disconnect(session_expiry_interval=0)
    crew.hire(qos=2)
    crew.await_done(set(crew.accepted) - set(victim.held))
    assert sorted(numbers(letters(site, 4))) == sorted(victim.held)
    site.ctl.run("dead-letters", SOURCE, "--resend")
    crew.await_each_done_once()


@pytest.mark.parametrize("strategy", ["round-robin", "sticky"])
def test_the_qos_2_jobs_that_a_clean_member_of_a_declared_group_holds_outlast_a_kill(start: Start, strategy: str) -> None:
    site = start(DECLARED | {"strategy": strategy})
    crew = site.crew
    crew.publish(10, qos=2)
    victim = Client(crew.loop, site.nodes[0], V5, manual_ack=True).connect()
    granted = victim.subscribe(crew.filter, f"$share/other/{crew.root}/#", qos=2)
    crew.until(lambda: len(victim.inbox) == 4, "the worker holds its window")
    site.restart("kill")
    crew.hire(qos=2)
    crew.await_done()
    assert granted == [1, 2]


@pytest.mark.parametrize("strategy", ["round-robin", "sticky"])
def test_the_qos_2_jobs_that_a_new_process_never_completes_do_not_stop_it(start: Start, strategy: str) -> None:
    """With manual acknowledgement, paho does not answer the PUBREL for a job that it does not have."""
    site = start(DECLARED | {"ack-timeout": "8s", "strategy": strategy})
    crew = site.crew
    worker = crew.hire(HANGS, qos=2)
    crew.publish(20, via=[crew.publisher()], qos=2)
    crew.until(lambda: len(worker.held) == 4, "the worker holds its window")
    lost = worker.held
    worker.drop()
    worker.inbox.clear()
    worker.job_seconds = 0
    assert worker.connect().resumed
    crew.await_done(set(crew.accepted) - set(lost))
    assert count_letters(site) == 0
    crew.until(has_letters(site, 4), "the lost jobs are set aside", 20)
    assert sorted(numbers(letters(site, 4))) == sorted(lost)
    await_group(site, backlog=0, held=0)
    site.ctl.run("dead-letters", SOURCE, "--resend")
    crew.await_each_done_once()


def test_a_letter_stays_while_its_group_has_no_member(start: Start) -> None:
    site = start()
    crew = site.crew
    victim = crew.hire(HANGS, qos=2, clean=True)
    crew.publish(1, qos=2)
    crew.until(lambda: victim.held, "the worker holds the job")
    victim.drop()
    letters(site, 1)
    await_no_subscriber(site.nodes)
    assert "has no member; start a worker" in site.ctl.run("dead-letters", SOURCE, "--resend", status=1).stderr
    assert count_letters(site) == 1


def test_a_tenant_sees_and_resends_only_its_own_letters(start: Start, closing: Callable[..., Any]) -> None:
    site = start(listeners=listeners())
    for name in ("acme", "bolt"):
        put(site.nodes[0], name, token=site.token)
    crew = closing(Crew(in_tenant(site.nodes), root="jobs"))
    victim = crew.hire(HANGS, qos=2, clean=True)
    crew.publish(1, qos=2)
    crew.until(lambda: victim.held, "the worker holds the job")
    victim.drop()
    assert [letter["topic"] for letter in letters(site, 1, "--tenant=acme")] == ["jobs/job"]
    assert [letter["topic"] for letter in letters(site, 1)] == ["$tenants/acme/jobs/job"]
    assert site.ctl.json("dead-letters", "--tenant=bolt") == []
    crew.hire()
    site.ctl.run("dead-letters", SOURCE, "--resend", "--tenant=acme")
    crew.await_each_done_once()


def test_full_dead_letters_drop_their_oldest_jobs(start: Start) -> None:
    shared = {"declared": [WORKERS | {"queue-full": "drop-oldest"}]}
    site = start(settings={"mqtt": {"shared": shared, "limits": {"queued-bytes": "4MiB"}}})
    worker = opened(site.nodes[0])[0]
    worker.subscribe(site.crew.filter, 1)

    def size() -> int:
        return sum(row["bytes"] for row in site.api.get("/api/v1/dead-letters"))

    for _ in range(14):
        site.crew.publish(1, via=[site.crew.publisher()], padding=100_000)
        worker.send(ack(PUBACK, worker.expect_message(acknowledge=False).pid, 0x80))
        worker.expect_alive()
        until(size, (1 << 20).__ge__, "the letters are within their limit")
    assert numbers(letters(site, 10)) == list(range(4, 14))
    assert "it has dropped dead letters" in said(site, "status")


@pytest.fixture
def full(start: Start, request: pytest.FixtureRequest) -> Site:
    """A site whose dead letters have job 0, and no room for another of its size. Its group has a persistent member that is away."""
    shared = {"max-attempts": 3, "ack-timeouts": {"workers": getattr(request, "param", "30m")}}
    site = start(shared, {"events": {"dead-letter-bytes": "1MiB"}})
    site.crew.scale_to_zero(1)
    worker = opened(site.nodes[0])[0]
    worker.subscribe(site.crew.filter, 1)
    site.crew.publish(1, via=[site.crew.publisher()], padding=LARGE)
    worker.send(ack(PUBACK, worker.expect_message(acknowledge=False).pid, 0x80))
    letters(site, 1)
    await_group(site, backlog=0, held=0)
    worker.close()
    return site


def make_room(site: Site) -> None:
    assert numbers(letters(site, 1)) == [0]
    site.ctl.run("dead-letters", SOURCE, "--delete", "--yes")


def test_a_job_is_tried_again_until_its_letter_has_room(full: Site) -> None:
    full.crew.nodes = full.nodes[:1]
    full.crew.publish(1, padding=LARGE)
    supervisor = Supervisor(full.crew, 1, lambda _: True, clean=True)
    supervisor.until(lambda: supervisor.crashes[1] > 5, "the job comes again")
    make_room(full)
    supervisor.until(has_letters(full, 1), "the job is set aside")
    assert numbers(letters(full, 1)) == [1]


def assert_only_a_later_job_is_done(site: Site, reason: str) -> None:
    """Job 1 waits for room, also through a crash."""
    for restarts in (False, True):
        if restarts:
            site.restart("kill")
            reopen(site)
        site.crew.workers.clear()
        site.crew.hire(qos=2, clean=True)
        site.crew.await_done(site.crew.publish(1, qos=2))
        await_group(site, backlog=1, held=0)
    make_room(site)
    (letter,) = letters(site, 1)
    assert (numbers([letter]), letter["reason"][: len(reason)]) == ([1], reason)
    await_group(site, backlog=0, held=0)
    assert site.crew.done == [2, 3]


@pytest.mark.parametrize(("qos", "kind"), [(1, PUBACK), (2, PUBREC)])
def test_a_refused_job_goes_to_no_worker_while_its_letter_has_no_room(full: Site, qos: int, kind: int) -> None:
    worker = opened(full.nodes[0])[0]
    worker.subscribe(full.crew.filter, qos)
    full.crew.publish(1, qos=qos, padding=LARGE)
    worker.send(ack(kind, worker.expect_message(acknowledge=False).pid, IMPLEMENTATION_SPECIFIC_ERROR))
    worker.expect_alive()
    worker.close()
    assert_only_a_later_job_is_done(full, "refused: 0x83")


@pytest.mark.parametrize("full", ["1s"], indirect=True)
def test_a_job_that_no_member_can_get_waits_until_its_letter_has_room(full: Site) -> None:
    full.crew.hire(node=full.nodes[0], connect={"maximum_packet_size": 500})
    full.crew.publish(1, padding=LARGE)
    full.crew.work_for(4)
    await_group(full, declined=1)
    make_room(full)
    assert numbers(letters(full, 1)) == [1]


def test_the_qos_2_job_of_a_session_that_ends_goes_to_no_worker_while_its_letter_has_no_room(full: Site) -> None:
    crew = full.crew
    victim = crew.hire(HANGS, node=full.nodes[0], qos=2, clean=True)
    crew.publish(1, qos=2, padding=LARGE)
    crew.until(lambda: victim.held, "the worker holds the job")
    victim.drop()
    assert_only_a_later_job_is_done(full, "session-ended")


def test_a_job_that_is_too_large_for_one_member_goes_to_another(start: Start) -> None:
    site = start(DECLARED)
    crew = site.crew
    small = crew.hire(connect={"maximum_packet_size": 500})
    large = crew.publish(100, padding=1000)
    crew.await_done(crew.publish(100))
    await_group(site, declined=100)
    crew.hire(0.001)
    large += crew.publish(100, padding=1000)
    crew.await_each_done_once()
    assert not set(small.done) & set(large)
    assert dropped(site.nodes, "too-large") == 0


@pytest.mark.parametrize("qos", [1, 2])
def test_a_key_waits_behind_a_job_that_is_too_large_for_all_members(start: Start, qos: int) -> None:
    site = start(DECLARED | {"strategy": "hash-topic"})
    crew = site.crew
    for _ in range(2):
        crew.hire(qos=qos, connect={"maximum_packet_size": 500})
    via = [crew.publisher()]
    waiting = crew.publish(1, via=via, qos=qos, padding=1000) + crew.publish(5, via=via, qos=qos)
    others = crew.publish(20, via=via, qos=qos, key=str)
    crew.await_done(others)
    until(lambda: site.api.get("/api/v1/group", **WORKERS)["declined"], bool, "the job is declined")
    assert sorted(crew.done) == others
    crew.hire(qos=qos)
    crew.await_each_done_once()
    assert crew.done[len(others) :] == waiting


@pytest.mark.parametrize("strategy", ["round-robin", "hash-topic"])
def test_a_job_that_no_member_can_get_is_set_aside_after_the_timeout(start: Start, strategy: str) -> None:
    site = start(DECLARED | {"strategy": strategy, "ack-timeout": "3s"})
    crew = site.crew
    for _ in range(3):
        crew.hire(connect={"maximum_packet_size": 500})
    via, began = [crew.publisher()], time.monotonic()
    large = crew.publish(2, via=via, padding=1000)
    crew.until(has_letters(site, 1), "a job is set aside", 20)
    # the broker counts whole seconds
    assert time.monotonic() - began >= 2
    found = letters(site, 2)
    assert (sorted(numbers(found)), {letter["reason"].split(":")[0] for letter in found}) == (large, {"declined"})
    crew.await_done(crew.publish(5, via=via))
    await_group(site, backlog=0, declined=0)


@pytest.mark.parametrize(
    ("before", "after"), [("hash-topic", "hash-client"), ("hash-client", "hash-topic"), ("sticky", "round-robin")]
)
def test_a_change_of_the_strategy_neither_repeats_nor_reorders_jobs(start: Start, before: str, after: str) -> None:
    site = start(DECLARED | {"strategy": before})
    crew, via = site.crew, [site.crew.publisher()]
    workers = [crew.hire(HANGS) for _ in range(3)]
    crew.publish(200, via=via, key=lambda number: number % 10)
    crew.until(lambda: any(worker.held for worker in workers), "the workers hold jobs")
    for node in site.nodes:
        settings = yaml.safe_load(node.conf.read_text())
        settings["mqtt"]["shared"]["strategy"] = after
        node.conf.write_text(yaml.safe_dump(settings))
    site.ctl.run("reload")
    await_group(site, strategy=after)
    crew.publish(200, via=via, key=lambda number: number % 10)
    for pace, worker in enumerate(workers):
        worker.job_seconds = 0.002 * pace
    crew.await_done()
    await_group(site, backlog=0, held=0)
    assert sorted(crew.done) == crew.accepted
    if after != "round-robin":
        assert sorted(crew.done, key=lambda number: number % 10) == sorted(crew.accepted, key=lambda number: number % 10)


@pytest.mark.parametrize("clean", [True, False], ids=["clean", "persistent"])
def test_a_worker_that_hangs_is_named_and_then_loses_its_jobs(start: Start, clean: bool) -> None:
    site = start({"ack-timeouts": {"workers": "12s"}})
    crew = site.crew
    hung = crew.hire(HANGS, clean=clean)
    crew.publish(20)
    crew.until(lambda: len(hung.held) == 4, "the worker holds its window")
    good = crew.hire()
    group = await_group(site, holding_long=1, backlog=0, ack_timeout_seconds=12)
    assert [member["client_id"] for member in group["members"]["items"] if member["holds_long"]] == [hung.id]
    assert any(hung.id in note for note in told(site, "notes"))
    assert max(series(site, "held_age_seconds")) >= 1
    until(lambda: said(site, "why", hung.id), lambda text: "has held a job" in text, "why names the job")
    assert hung.connected
    crew.until(lambda: hung.closed is not None, "the worker is disconnected", 20)
    assert hung.closed == IMPLEMENTATION_SPECIFIC_ERROR
    crew.await_each_done_once()
    assert good.connected
    assert "longer than mqtt.shared.ack-timeout" in said(site, "status")


def test_the_backlog_of_a_worker_that_unsubscribes_as_it_stops_goes_to_the_next(start: Start) -> None:
    site = start()
    crew = site.crew
    last = crew.hire(HANGS)
    crew.publish(50)
    crew.until(lambda: len(last.held) == 4, "the worker holds its window")
    last.unsubscribe(crew.filter)
    last.disconnect()
    await_no_subscriber(site.nodes)
    kept = site.api.get("/api/v1/group", **WORKERS)["backlog"]
    assert kept >= 50
    assert any("no connected member" in note for note in told(site, "notes"))
    site.restart("kill")
    await_no_subscriber(site.nodes)
    crew.hire(clean=True)
    crew.await_done()
    assert sorted(number for number in crew.done if number != PROBE) == list(range(50))


def test_the_jobs_of_a_worker_that_unsubscribes_and_dies_return(start: Start) -> None:
    crew = start().crew
    leaver = crew.hire(HANGS)
    crew.publish(3)
    crew.until(lambda: len(leaver.held) == 3, "the worker holds all jobs")
    crew.hire()
    leaver.unsubscribe(crew.filter)
    leaver.drop()
    crew.await_each_done_once()


def test_a_qos_0_member_takes_no_job_of_a_declared_group(start: Start) -> None:
    site = start(DECLARED)
    crew = site.crew
    onlooker = crew.hire(qos=0, clean=True)
    crew.publish(2000)
    to = site.nodes[-1].endpoint
    look = ["mosquitto_sub", "-h", to.host, "-p", str(to.port), "-t", crew.filter, "-C", "1", "-W", "2"]
    assert subprocess.run(look, capture_output=True, check=False).stdout == b""
    await_group(site, backlog=2000, excluded=1)
    for command in (["why", onlooker.id], ["status"]):
        until(lambda command=command: said(site, *command), lambda text: "group with QoS 0" in text, "it is named")
    crew.hire()
    crew.await_each_done_once()
    assert onlooker.done == []


def test_a_qos_0_member_gets_new_messages_and_nothing_of_a_stored_backlog(start: Start) -> None:
    site = start()
    crew = site.crew
    (gone,) = crew.scale_to_zero(1)
    stored = crew.publish(500)
    opened(gone.broker, V5, gone.id)[0].close()
    # some of these are on the backlog's shard
    onlookers = [crew.hire(qos=0, clean=True) for _ in range(16)]
    for command in (["why", onlookers[0].id], ["status"]):
        until(lambda command=command: said(site, *command), lambda text: "group with QoS 0" in text, "it is named")
    new = crew.publish(160)
    crew.await_done(new)
    assert sorted(crew.done) == new
    worker = crew.hire()
    crew.await_each_done_once()
    assert sorted(worker.done) == stored


def test_rules_for_share_decide_who_joins_a_group(start: Start, tmp_path: Path) -> None:
    rules = {
        "reader": {"#": "read", "$share/workers/#": "deny"},
        "worker": {"jobs/#": "read", "$share/#": "deny", "$share/workers/#": "read"},
        "blind": {"$share/workers/#": "read"},
    }
    users = {name: {"password": name, "acl": acl} for name, acl in rules.items()}
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    site = start(DECLARED, {"auth": {"way": 1, "datasource": "file", "conf-path": str(tmp_path / "users.yml")}})
    filters = ("$share/workers/jobs/#", "$share/others/jobs/#", "jobs/#")
    clients = {name: site.crew.publisher(user=name) for name in rules}
    codes = {name: client.subscribe(*filters, qos=1) for name, client in clients.items()}
    assert "$share/workers/# (deny)" in said(site, "why", clients["reader"].id)
    assert codes == {"reader": [NOT_AUTHORIZED, 1, 1], "worker": [1, NOT_AUTHORIZED, 1], "blind": [NOT_AUTHORIZED] * 3}
    assert not any("matches no subscription" in node.log_tail() for node in site.nodes)

    users["worker"]["acl"]["$share/workers/#"] = "deny"
    users["reader"]["acl"]["$share/others/#"] = "deny"
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    site.ctl.run("reload")
    await_group(site, member_count=0)


def test_a_reload_applies_every_key(start: Start) -> None:
    site = start()
    shared = DECLARED | {"groups": {"workers": "sticky"}, "windows": {"workers": 7}, "max-attempts": 5, "ack-timeout": "1h"}
    for node in site.nodes:
        settings = yaml.safe_load(node.conf.read_text())
        settings["mqtt"]["shared"] = shared
        node.conf.write_text(yaml.safe_dump(settings))
    assert "restart" not in json.dumps(site.ctl.json("reload"))
    crew = site.crew
    await_group(site, declared=True, stored=True, strategy="sticky", max_attempts=5, ack_timeout_seconds=3600)
    crew.publish(20, via=[crew.publisher()])
    first, second = crew.hire(HANGS, clean=True), crew.hire(HANGS, clean=True)
    crew.until(lambda: len(first.held) + len(second.held) == 7, "one worker holds the new window")
    first.job_seconds = second.job_seconds = 0
    crew.await_done()
    assert sorted([first.done, second.done]) == [[], list(range(20))]
