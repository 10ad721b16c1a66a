# SPDX-License-Identifier: Apache-2.0
"""The backlogs of shared groups, outside the tenants and inside one: in a single broker, in three nodes, and in their backup.

A second archive has jobs that have failed: dead letters, and a job with attempts.
Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import yaml

from harness import V5
from harness.backup import operator, url
from harness.broker import SpawnedBroker
from harness.ctl import Ctl
from harness.http import Api
from harness.login import bearer
from harness.problems import LETTERS, letters
from harness.releases.archives import ClusterApart, three_nodes
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave, resumed
from harness.tenants import door, listeners, put
from harness.transport import Endpoint
from harness.waiting import until
from harness.wire import PUBACK, PUBLISH, PUBREC, Packet, Wire, ack, persistent, properties
from releases.compatibility.content import FOREVER, assert_properties, block
from releases.compatibility.handed_over import assert_kept

ARCHIVE, FAILED_ARCHIVE = "groups.tar.xz", "failed-jobs.tar.xz"
# The dead letters as the release lists them.
LISTED = "listed.json"
TENANTS = (None, "acme")
# The keys of a group take three publishers in turn, and its jobs four topics.
PUBLISHERS, TOPICS = 3, 4
# The jobs that a member has not acknowledged.
HELD = 2
USERS = {"ann": {"acl": {"#": 3}}, "picky": {"acl": {"declined/#": 1, "declined/+/job": 0}}}


@dataclass(frozen=True)
class Group:
    """The group `$share/NAME/NAME/#`. Unless it is declared, it has a persistent member that is offline.

    `member` says what a further member has done with the first jobs. A "persistent" and a "clean" one hold them at the kill,
    an "ended" one has given them back, and a "picky" one may read none.
    """

    name: str
    strategy: str = "round-robin"
    is_declared: bool = False
    qos: int = 1
    member: str | None = None
    jobs: int = 12

    @property
    def filter(self) -> str:
        return f"{self.name}/#"

    def topic(self, number: int) -> str:
        return f"{self.name}/{number % TOPICS}/job"

    def payload(self, tenant: str | None, number: int) -> bytes:
        """A long payload is stored apart from its queue."""
        return f"{number} of {tenant} ".encode() + b"long " * (2000 if number == 5 else 100)

    def key(self, number: int) -> int:
        """Jobs with the same key keep their order."""
        return {"sticky": 0, "hash-topic": number % TOPICS, "hash-client": number % PUBLISHERS}.get(self.strategy, number)


# A job that has just changed its place may be stored in both, so the last group has no member that moves any.
GROUPS = (
    Group("declined", member="picky"),
    Group("declared", is_declared=True, qos=2),
    Group("by-topic", "hash-topic", is_declared=True),
    Group("by-client", "hash-client", qos=2),
    Group("returned", "sticky", member="ended"),
    Group("held", member="persistent"),
    Group("held-in-order", "hash-topic", qos=2, member="persistent"),
    Group("held-by-clean", is_declared=True, member="clean"),
    Group("undeclared", jobs=100),
)
# A worker has refused the first `REFUSED` jobs of these groups.
REFUSING = (Group("refused", is_declared=True), Group("refused-in-order", "hash-topic", qos=2))
REFUSED = 6
# The first job of this group has come back `ATTEMPTS` times.
CRASHING, ATTEMPTS = Group("crashing", "sticky", is_declared=True), 3
FAILED = (*REFUSING, CRASHING)


def settings(folder: Path, groups: Sequence[Group] = GROUPS) -> dict:
    """Blocks of the settings file. The users file, which nodes can share because nobody changes it, goes into `folder`."""
    users = {name: user | {"password": "secret"} for name, user in USERS.items()}
    (folder / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    declared = [
        {"group": group.name, "filter": group.filter} | ({"tenant": tenant} if tenant else {})
        for group in groups
        for tenant in TENANTS
        if group.is_declared
    ]
    return {
        "auth": {"way": 1, "datasource": "file", "conf-path": str(folder / "users.yml")},
        "mqtt": {"shared": {"declared": declared, "groups": {group.name: group.strategy for group in groups}}},
        **operator().settings,
    }


def cluster_settings(folder: Path) -> dict:
    more = settings(folder)
    return {"mqtt": more.pop("mqtt"), "more": more, "store": "fjall", "listeners": listeners(), "shards": 2, "level": "info"}


@contextlib.contextmanager
def single(store: Path, way: str = "fjall", groups: Sequence[Group] = GROUPS) -> Iterator[list[SpawnedBroker]]:
    """The broker is killed at the end."""
    flags = [*store_flags(way, store), "--node-name=single"]
    conf = yaml.safe_dump(settings(store.parent, groups))
    broker = SpawnedBroker(conf=conf, arguments=flags, listeners=listeners(), shards=2, level="info")
    try:
        yield [broker]
    finally:
        broker.kill()


@contextlib.contextmanager
def stored_nodes(folder: Path) -> Iterator[list[SpawnedBroker]]:
    with three_nodes(folder / "nodes", **cluster_settings(folder)) as cluster:
        yield cluster.nodes


def login(user: str = "ann", *, is_persistent: bool = False, **connect: int) -> dict:
    session = {"session_expiry": FOREVER} if is_persistent else {}
    return {"username": user, "password": b"secret", "clean": not is_persistent, "block": properties(**session, **connect)}


def join(end: Endpoint, group: Group, role: str, **session: object) -> Wire:
    member, _ = admitted(end, V5, f"{group.name}-{role}", **session)
    member.subscribe(f"$share/{group.name}/{group.filter}", group.qos, amid_traffic=True)
    return member


def await_listed(admin: Api, tenant: str | None, group: Group, jobs: int) -> dict:
    """The group in the API, once it has so many jobs in all."""
    query = {"group": group.name, "filter": group.filter} | ({"tenant": tenant} if tenant else {})

    def has_jobs(found: dict) -> bool:
        return sum(found.get(place, 0) for place in ("backlog", "declined", "held")) == jobs and "group" in found

    return until(lambda: admin.request("GET", "/api/v1/group", **query).json, has_jobs, f"{query} has {jobs} jobs")


def write(folder: Path) -> None:
    (folder / "nodes").mkdir(parents=True)
    with single(folder / "single") as nodes:
        _members = write_jobs(nodes)
    cluster = ClusterApart(3, directory=folder / "nodes", at_once=True, **cluster_settings(folder))
    try:
        cluster.await_votes()
        _members = write_jobs(cluster.nodes)
        operator().back_up(cluster.nodes[0], folder / "backup")
    finally:
        cluster.kill()


def write_jobs(nodes: Sequence[SpawnedBroker]) -> list[Wire]:
    """The result holds jobs, and must stay open until the nodes are killed."""
    admin, members = bearer(nodes[0], operator().token), []
    put(nodes[0], "acme", token=operator().token)
    for tenant in TENANTS:
        ends = [door(node, tenant) for node in nodes]
        publishers = [admitted(ends[at % len(ends)], V5, f"publisher{at}", **login())[0] for at in range(PUBLISHERS)]
        for group in GROUPS:
            fill(ends[0], publishers, tenant, group)
            if group.member == "picky":
                members.append(join(ends[-1], group, "picky", **login("picky")))
                until(
                    lambda of=(tenant, group, group.jobs): await_listed(admin, *of), lambda found: not found["backlog"], "declined"
                )
            elif group.member:
                members.append(hold_jobs(ends[-1], group))
            await_listed(admin, tenant, group, group.jobs)
    return members


def fill(end: Endpoint, publishers: Sequence[Wire], tenant: str | None, group: Group) -> None:
    if not group.is_declared:
        leave(join(end, group, "offline", **login(is_persistent=True)))
    for number in range(group.jobs):
        # Only the jobs of one connection keep their order, so each key has one publisher.
        publisher, payload = publishers[group.key(number) % PUBLISHERS], group.payload(tenant, number)
        assert publisher.publish(group.topic(number), payload, qos=group.qos, block=block()).reason == 0


def hold_jobs(end: Endpoint, group: Group) -> Wire:
    member = join(end, group, "member", **login(is_persistent=group.member == "persistent", receive_maximum=HELD))
    for _ in range(HELD):
        member.expect(PUBLISH)
    if group.member == "ended":
        leave(member)
    return member


def verify(nodes: Sequence[SpawnedBroker]) -> None:
    admin = bearer(nodes[0], operator().token)
    for tenant in TENANTS:
        end = door(nodes[0], tenant)
        publisher, _ = admitted(end, V5, "publisher", **login())
        for group in GROUPS:
            listed = await_listed(admin, tenant, group, group.jobs)
            assert (listed["strategy"], listed["declared"], listed["stored"]) == (group.strategy, group.is_declared, True)
            if group.member == "persistent":
                worker = resumed(end, V5, f"{group.name}-member", **login() | persistent(V5, FOREVER))
            else:
                # a declared group grants QoS 2 only to a persistent session
                worker = join(end, group, "worker", **login(is_persistent=group.is_declared and group.qos == 2))
            assert_jobs([worker.expect_message() for _ in range(group.jobs)], tenant, group)
            await_listed(admin, tenant, group, 0)
            assert publisher.publish(group.topic(0), b"new", qos=group.qos).reason == 0
            assert worker.expect_message().payload == b"new"
            leave(worker)


def assert_jobs(jobs: list[Packet], tenant: str | None, group: Group, *, expires: bool = True) -> None:
    numbers = [int(job.payload.split()[0]) for job in jobs]
    assert sorted(numbers, key=group.key) == sorted(range(group.jobs), key=group.key), (tenant, group)
    for number, job in zip(numbers, jobs, strict=True):
        assert (job.topic, job.qos, job.payload) == (group.topic(number), group.qos, group.payload(tenant, number))
        assert_properties(job, expires=expires)
    if group.member == "persistent":
        assert [job.dup for job in jobs] == [at < HELD for at in range(group.jobs)], (tenant, group)


def verify_undeclared(folder: Path) -> None:
    """Only the mark on its segments tells the broker that a group without members had a declaration."""
    with single(folder / "single", groups=[replace(group, is_declared=False) for group in GROUPS]) as (broker,):
        for tenant in TENANTS:
            for group in (group for group in GROUPS if group.is_declared and not group.member):
                broker.await_line("is no longer declared", group.filter)
                worker = join(door(broker, tenant), group, "worker", **login(is_persistent=True))
                assert_jobs([worker.expect_message() for _ in range(group.jobs)], tenant, group)


def listed_letters(admin: Api) -> list[dict]:
    found = [letter for source in sorted({of["source"] for of in admin.get(LETTERS)}) for letter in letters(admin, source)]
    return [{key: value for key, value in letter.items() if key != "bytes"} for letter in found]


def write_failed(folder: Path) -> None:
    """Beside the store, the folder gets its backup."""
    folder.mkdir()
    with single(folder / "single", groups=FAILED) as (broker,):
        admin = bearer(broker, operator().token)
        put(broker, "acme", token=operator().token)
        for tenant in TENANTS:
            end = door(broker, tenant)
            publishers = [admitted(end, V5, f"publisher{at}", **login())[0] for at in range(PUBLISHERS)]
            for group in REFUSING:
                fill(end, publishers, tenant, replace(group, jobs=REFUSED))
                worker = join(end, group, "picky", **login())
                for _ in range(REFUSED):
                    worker.send(ack({1: PUBACK, 2: PUBREC}[group.qos], worker.expect(PUBLISH).pid, 0x80))
                await_listed(admin, tenant, group, 0)
                leave(worker)
            fill(end, publishers, tenant, CRASHING)
            for _ in range(ATTEMPTS):
                worker = join(end, CRASHING, "victim", **login(receive_maximum=1))
                assert worker.expect(PUBLISH).payload == CRASHING.payload(tenant, 0)
                worker.close()
                until(
                    lambda of=(tenant, CRASHING, CRASHING.jobs): await_listed(admin, *of), lambda found: not found["held"], "back"
                )
        count = len(TENANTS) * len(REFUSING) * REFUSED
        found = until(lambda: listed_letters(admin), lambda found: len(found) == count, "the jobs are dead letters")
        (folder / LISTED).write_text(json.dumps(found))
        operator().back_up(broker, folder / "backup")


def verify_failed(folder: Path, broker: SpawnedBroker) -> None:
    admin = bearer(broker, operator().token)
    assert_kept(json.loads((folder / LISTED).read_text()), listed_letters(admin))
    workers = {(of, group): join(door(broker, of), group, "worker", **login()) for of in TENANTS for group in REFUSING}
    assert sum(admin.post(f"{LETTERS}/resend", source=of["source"])["sent"] for of in admin.get(LETTERS)) == len(workers) * REFUSED
    assert admin.get(LETTERS) == []
    for (tenant, group), worker in workers.items():
        # A dead letter has no Message Expiry Interval.
        assert_jobs([worker.expect_message() for _ in range(REFUSED)], tenant, replace(group, jobs=REFUSED), expires=False)
    for tenant in TENANTS:
        verify_attempts(folder, broker, tenant)


def verify_attempts(folder: Path, broker: SpawnedBroker, tenant: str | None) -> None:
    """A job that has come back twice is given out alone, and its next failure is counted on."""
    victim = join(door(broker, tenant), CRASHING, "next-victim", **login())
    assert victim.expect(PUBLISH).payload == CRASHING.payload(tenant, 0)
    assert await_listed(bearer(broker, operator().token), tenant, CRASHING, CRASHING.jobs)["held"] == 1
    victim.close()
    ctl = Ctl(folder, url(broker), "--token-file", operator().token_file)
    why = ("why", f"{CRASHING.name}-next-victim", *(("--tenant", tenant) if tenant else ()))
    until(lambda: ctl.run(*why, status=None).stdout, lambda text: f"attempt {ATTEMPTS + 1} at" in text, "the count goes on")
    worker = join(door(broker, tenant), CRASHING, "worker", **login())
    assert_jobs([worker.expect_message() for _ in range(CRASHING.jobs)], tenant, CRASHING)
