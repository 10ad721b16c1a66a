# SPDX-License-Identifier: Apache-2.0
"""What an operator sees of a group: `ctl groups`, the API, the metrics and `status`."""

import json
import re
import types

import pytest
import yaml

from harness import V5, Deadline
from harness.backup import Operator, url
from harness.ctl import Ctl
from harness.login import bearer
from harness.sessions import leave
from harness.site import dropped
from harness.tenants import door, listeners, put
from harness.traffic.crew import HANGS, Crew
from harness.waiting import until
from harness.wire import SUBACK, opened, persistent, subscribe

GROUP, BACKLOG = "/api/v1/group", "/api/v1/group/backlog"
WORKERS = {"group": "workers", "filter": "jobs/#"}


@pytest.fixture(params=[1, pytest.param(3, marks=pytest.mark.full)], ids=["one-node", "three-nodes"])
def node_count(request):
    return request.param


@pytest.fixture
def start(own_site, closing, tmp_path):
    """Starts a site with these keys of `mqtt.shared`. It also has an admin's `api` and `ctl`, and a `crew` for WORKERS."""

    def start_site(shared=None, settings=None, **more):
        operator = Operator(tmp_path)
        site = own_site({"mqtt": {"shared": shared or {}}, **operator.settings, **(settings or {})}, **more)
        site.token, site.crew = operator.token, closing(Crew(site.nodes, root="jobs"))
        site.api, site.token_file = bearer(site.nodes[-1], operator.token), operator.token_file
        site.ctl = Ctl(tmp_path, url(site.nodes[-1]), "--token-file", operator.token_file)
        return site

    return start_site


def await_group(site, tenant=None, **wanted):
    deadline, query = Deadline(""), WORKERS | ({"tenant": tenant} if tenant else {})
    while not wanted.items() <= (found := site.api.get(GROUP, **query)).items():
        deadline.what = f"{wanted} is in {found}"
        site.crew.work_for(0.05)
        deadline.pause()
    return found


def series(site, name, labels='group="workers",filter="jobs/#"'):
    """The value on each node that has one."""
    pages = [bearer(node, site.token).request("GET", "/metrics").body.decode() for node in site.nodes]
    pattern = rf"(?m)^corqtt_group_{name}{{{labels}}} (\d+)$"
    return [int(value) for page in pages for value in re.findall(pattern, page)]


def told(site, kind):
    """The problems or the notes of all nodes about groups."""
    nodes = json.loads(site.ctl.run("--json", "status", status=None).stdout)["nodes"]
    return [text for node in nodes for text in node[kind] if "$share/" in text]


def numbers(messages):
    return [int(message["payload"].split()[0]) for message in messages]


def test_a_group_shows_its_backlog_and_what_each_member_holds_and_does(start):
    site = start({"windows": {"workers": 5}, "groups": {"workers": "random"}})
    crew, ctl = site.crew, site.ctl
    (gone,), first = crew.scale_to_zero(1), crew.hire()
    crew.await_done(crew.publish(30))
    row = await_group(site, backlog=0, held=0, member_count=2, connected=1)
    assert (row["strategy"], row["stored"], row["declared"], row["age_seconds"]) == ("random", True, False, 0)
    assert [(each["group"], each["filter"]) for each in ctl.json("groups")] == [("workers", "jobs/#")]

    first.job_seconds, second = HANGS, crew.hire(HANGS, clean=True, connect={"receive_maximum": 2})
    crew.publish(200, padding=100)
    assert await_group(site, backlog=193, held=7)["backlog_bytes"] >= 193 * 100
    members = {each["client_id"]: each for each in ctl.json("groups", "workers")["members"]}
    figures = [[members[each.id][key] for key in ("connected", "held", "window", "done")] for each in (first, second, gone)]
    assert figures == [[True, 5, 5, 30], [True, 2, 2, 0], [False, 0, None, 0]]
    assert len({member["node"] for member in members.values()}) == len(site.nodes)
    assert ctl.table("groups", "$share/workers/jobs/#")[1][:3] == ["workers", "jobs/#", "193"]
    assert [sum(series(site, name)) for name in ("backlog_messages", "held_messages", "members_connected")] == [193, 7, 2]
    until(lambda: max(series(site, "backlog_age_seconds")), lambda age: age >= 1, "the backlog ages")
    assert told(site, "problems") == told(site, "notes") == []

    first.job_seconds = 0.02
    crew.until(lambda: site.api.get(GROUP, **WORKERS)["done_rate"] > 0, "the group has a rate")


@pytest.mark.full
def test_a_backlog_beyond_memory_is_listed_and_purged(start):
    site = start({"declared": [WORKERS]})
    crew, ctl = site.crew, site.ctl
    await_group(site, declared=True, stored=True, backlog=0)
    assert series(site, "backlog_messages") == [0] * len(site.nodes)
    early = crew.publish(10)
    await_group(site, backlog=10)
    until(lambda: site.api.get(GROUP, **WORKERS)["age_seconds"], lambda age: age >= 2, "the first jobs are older")
    crew.publish(2490, padding=1000)
    listed = numbers(ctl.json("groups", "workers", "--backlog", "-n", 3000))
    assert (sorted(listed[:10]), sorted(listed)) == (early, list(range(2500)))
    assert all("no connected member; start a worker" in text for text in until(lambda: told(site, "notes"), bool, "a note"))

    assert "2500 waiting messages of $share/workers/jobs/#" in ctl.run("groups", "workers", "--purge", status=6).stderr
    assert ctl.json("groups", "workers", "--purge", "--yes") == {"purged": 2500, "missing_nodes": []}
    assert site.api.get(GROUP, **WORKERS)["backlog"] == 0
    until(lambda: dropped(site.nodes, "purged"), (2500).__eq__, "the purge is counted")
    site.restart("kill")
    later = crew.publish(5)
    crew.hire()
    crew.await_done(later)
    assert sorted(crew.done) == later


@pytest.mark.full
def test_the_note_on_a_full_backlog_names_its_group(start):
    declared = [WORKERS | {"queue-full": "drop-oldest"}]
    site = start(settings={"mqtt": {"shared": {"declared": declared}, "limits": {"queue-messages": 50}}})
    await_group(site, declared=True, stored=True)
    # the limit holds for each node's part of the backlog
    site.crew.publish(80 * len(site.nodes), via=[site.crew.publisher()])

    def notes():
        return [note for note in site.api.get("/api/v1/causes")["items"] if note["cause"] == "queue-full"]

    said = json.dumps(until(notes, bool, "the drops have a note"))
    assert "$bridge" not in said
    assert 'group "$share/workers/jobs/#"' in site.ctl.run("status", status=None).stdout
    advice = site.ctl.run("why", "$share/workers/jobs/#", status=None).stdout
    assert "corqtt ctl groups" in advice
    assert "No messages are kept" not in advice


@pytest.mark.parametrize("node_count", [1])
@pytest.mark.parametrize(("policy", "named"), [("drop-oldest", []), ("drop-new", ["jobs/2"])])
def test_why_names_no_topic_that_a_full_queue_has_kept(start, policy, named):
    site = start(settings={"mqtt": {"limits": {"queue-messages": 2, "queue-full": policy}}})
    absent = opened(site.nodes[0], V5, "absent", **persistent(V5))[0]
    absent.subscribe("jobs/#", 1)
    leave(absent)
    site.crew.publish(3, key=str)
    said = until(lambda: site.ctl.run("why", "absent", status=None).stdout, lambda text: "dropped" in text, "one is dropped")
    assert re.findall(r'Last topic: "(.*?)"', said) == named


def test_a_backlog_is_no_client_and_no_subscription(start):
    site = start({"declared": [WORKERS]})
    site.crew.publish(50, via=[publisher := site.crew.publisher()])
    await_group(site, backlog=50)
    publisher.disconnect()
    until(lambda: site.ctl.json("clients"), [].__eq__, "no client is listed")
    assert site.ctl.json("clients", "--sort=queue") == site.api.get("/api/v1/bridges") == []
    assert "$group" not in json.dumps(site.api.get("/api/v1/topics/subscribers", topic="jobs/a"))
    for node in site.nodes:
        api = bearer(node, site.token)
        assert api.get("/api/v1/mqtt/subscriptions") == []
        assert api.get("/api/v1/mqtt/subscriptions/page")["total"] == api.get("/api/v1/mqtt/topics")["subscriber_count"] == 0
        for name in ("clients_total", "subscriptions"):
            until(lambda api=api, name=name: api.get("/mqtt/stats")[name], (0).__eq__, f"{name} is 0")
    site.crew.hire(HANGS, node=site.nodes[-1])
    assert site.api.get("/api/v1/mqtt/subscriptions/page")["items"] == [{"filter": "$share/workers/jobs/#", "count": 1}]


@pytest.mark.full
def test_each_tenant_has_its_own_group(start, closing):
    site = start({"declared": [WORKERS | {"tenant": name} for name in ("acme", "bolt")]}, listeners=listeners())
    ctl = site.ctl
    assert sum("the tenant acme, which does not exist" in text for text in told(site, "problems")) == len(site.nodes)
    for name, count in (("acme", 20), ("bolt", 30)):
        put(site.nodes[0], name, token=site.token)
        await_group(site, name, stored=True)
        closing(Crew([types.SimpleNamespace(endpoint=door(site.nodes[0], name))], root="jobs")).publish(count)
    assert told(site, "problems") == []
    assert [(row["tenant"], row["backlog"]) for row in ctl.json("groups")] == [("bolt", 30), ("acme", 20)]
    assert [row["tenant"] for row in ctl.json("groups", "--tenant=acme")] == ["acme"]
    assert sum(series(site, "backlog_messages", 'group="workers",filter="jobs/#",tenant="bolt"')) == 30
    assert "add --tenant with one of bolt, acme" in ctl.run("groups", "workers", "--purge", "--yes", status=5).stderr
    assert {message["topic"] for message in ctl.json("groups", "workers", "--backlog", "--tenant=acme")} == {"jobs/job"}
    assert ctl.json("groups", "workers", "--purge", "--yes", "--tenant=acme")["purged"] == 20
    assert [(row["tenant"], row["backlog"]) for row in ctl.json("groups")] == [("bolt", 30), ("acme", 0)]


@pytest.mark.full
def test_many_groups_and_members_are_paged_and_have_few_series(start, closing):
    site = start({"declared": [WORKERS]})
    for node in site.nodes:
        wire = closing(opened(node)[0])
        wire.send(subscribe(V5, 1, *((f"$share/g{number:04}/other", 1) for number in range(1200))))
        assert set(wire.expect(SUBACK).codes) == {1}
    members = [closing(opened(site.nodes[0], client_id=f"m{number:03}")[0]) for number in range(120)]
    # a long filter makes a shard describe its members in several steps
    long = "m" * 12_000
    for wire in members:
        wire.send(subscribe(V5, 1, (f"$share/g0000/{long}", 1)))
    assert all(wire.expect(SUBACK).codes == [1] for wire in members)
    rows = site.ctl.json("groups", "-n", 2000)
    assert len({(row["group"], row["filter"]) for row in rows}) == len(rows) == 1202
    assert sum(row["connected"] for row in rows) == 1200 * len(site.nodes) + 120
    assert f"add --filter with one of {long}, other" in site.ctl.run("groups", "g0000", status=2).stderr
    listed = site.ctl.json("groups", "g0000", f"--filter={long}", "-n", 300)["members"]
    assert [member["client_id"] for member in listed] == [f"m{number:03}" for number in range(120)]
    assert len(series(site, "backlog_messages", ".*")) == 101 * len(site.nodes)
    assert series(site, "backlog_messages") == [0] * len(site.nodes)


def test_a_wrong_request_says_what_is_wrong(start):
    site = start({"declared": [WORKERS]})
    for query, status in ((WORKERS | {"group": "a/b"}, 400), (WORKERS | {"filter": "a#"}, 400), (WORKERS | {"group": "x"}, 404)):
        for method, route in (("GET", GROUP), ("GET", BACKLOG), ("DELETE", BACKLOG)):
            site.api.request(method, route, **query).expect(status)
    site.api.request("GET", BACKLOG, **WORKERS, **{"from": "nonsense"}).expect(400)
    assert "no group is named nobody" in site.ctl.run("groups", "nobody", status=5).stderr


@pytest.mark.full
def test_messages_that_nobody_takes_become_a_problem(start, closing, tmp_path):
    rules = {"root": {"#": 3}, "limited": {"jobs/#": 1, "jobs/secret": 0}}
    users = {name: {"password": name, "acl": acl} for name, acl in rules.items()}
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    auth = {"way": 1, "datasource": "file", "conf-path": str(tmp_path / "users.yml")}
    site = start({"declared": [{"group": name, "filter": "jobs/#"} for name in ("absent", "busy")]}, {"auth": auth})
    crew, busy = site.crew, closing(Crew(site.nodes, "busy", "jobs"))
    crew.hire(user="limited")
    busy.hire(1, user="root")
    crew.publish(300, via=[crew.publisher(user="root")], key=lambda number: "secret" if number % 2 else "open")
    await_group(site, backlog=0, declined=150)
    assert sum(series(site, "declined_messages")) == 150
    assert {message["declined"] for message in site.api.get(BACKLOG, **WORKERS)["items"]} == {True}
    assert told(site, "problems") == []

    deadline, wanted = Deadline("both groups have a problem", 90), {"absent", "workers"}
    while (found := {text.split("/")[1] for text in told(site, "problems")}) != wanted:
        assert found <= wanted
        crew.work_for(0.1)
        busy.work_for(2)
        deadline.pause()
    said = site.ctl.run("status", status=1).stdout
    assert "corqtt ctl groups absent --purge" in said
    assert "no connected member may read; find their topics with corqtt ctl groups workers --backlog" in said
    assert "busy" not in said
    for name in wanted:
        site.ctl.run("groups", name, "--purge", "--yes")
    assert told(site, "problems") == []
