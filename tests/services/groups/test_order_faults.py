# SPDX-License-Identifier: Apache-2.0
"""An ordered group keeps the order of each key while brokers restart, stall, leave and die."""

import re
import signal

import pytest
import yaml

from harness.cluster import Cluster, get
from harness.servers.redis import store_flags
from harness.sessions import ADOPTION_SECONDS, await_adoption, namespaces
from harness.site import Site
from harness.traffic.crew import HANGS, Crew
from harness.traffic.ordered import GROUPS, KEYS, SETTINGS, assert_in_order, key
from harness.waiting import until

pytestmark = pytest.mark.full


@pytest.fixture
def network():
    with namespaces(3) as found:
        yield found


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_a_restart_amid_a_backlog_keeps_the_order(own_site, closing, how):
    site = own_site(SETTINGS)
    crew = closing(Crew(site.nodes, GROUPS[0]))
    crew.scale_to_zero()
    crew.publish(600, via=[crew.publisher()], key=key)
    workers = [crew.hire(0.005) for _ in range(4)]
    crew.until(lambda: len(crew.done) >= 100, "the work has begun")
    workers[0].drop()
    for worker in workers:
        worker.job_seconds = HANGS
    site.restart(how)
    for _ in range(4):
        crew.hire()
    crew.publish(100, via=[crew.publisher()], key=key)
    crew.await_done(seconds=30)
    assert_in_order(crew, crew.accepted)


@pytest.mark.parametrize(("qos", "crash_at"), [(1, None), (2, None), (2, "forward:1100")])
def test_a_crash_while_the_owner_pulls_an_older_backlog_keeps_the_order(spawn, closing, tmp_path, qos, crash_at):
    """The backlog is of a time when its group kept no order. One pull brings 1,024 jobs."""

    def start(strategy, **env):
        shared = {"strategy": strategy, "declared": [{"group": "workers", "filter": "jobs/#"}]}
        conf = yaml.safe_dump({"mqtt": {"shared": shared}})
        crew.nodes = [spawn(conf=conf, arguments=store_flags("fjall", tmp_path), shards=16, level="info", env=env)]
        return crew.nodes[0]

    crew = closing(Crew([], root="jobs"))
    node = start("round-robin")
    crew.publish(3000, via=[crew.publisher()], qos=qos, key=key)
    node.stop()
    for env in ({"CORQTT_CRASH_AT": crash_at} if crash_at else {}, {}):
        node = start("hash-topic", **env)
        # a worker that has room makes the owner pull, while most keys wait
        workers = [crew.hire(HANGS, qos=1) for _ in range(2)]
        workers[0].job_seconds = 0
        crew.work_for(2)
        assert not (env and node.is_running)
        node.kill()
    start("hash-topic")
    crew.hire()
    crew.await_done()
    assert_in_order(crew, crew.accepted)


@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("event", ["restarts", "leaves", "dies"])
def test_jobs_keep_their_order_while_the_node_of_their_home_goes(closing, tmp_path, event, qos):
    site = closing(Site(tmp_path, 3, SETTINGS | ({"leave": "leave"} if event == "leaves" else {}), is_hasty=event == "dies"))
    crews = [closing(Crew(site.nodes[:2], group, "jobs")) for group in GROUPS]
    for crew in crews:
        crew.scale_to_zero(1, qos=qos)
    source = crews[0]
    publishers = [source.publisher()]

    def publish() -> None:
        source.publish(KEYS, via=publishers, qos=qos, key=key)

    publish()
    site.nodes[2].kill() if event == "dies" else site.nodes[2].terminate()
    publish()
    if event == "dies":
        await_adoption(site.cluster, 2)
    else:
        assert site.nodes[2].wait() == 0
    publish()
    if event == "restarts":
        site.cluster.bring_back(2)
        publish()
    for crew in crews:
        crew.hire(qos=qos)
        crew.hire(qos=qos)
        crew.await_done(source.accepted, ADOPTION_SECONDS)
        assert_in_order(crew, source.accepted)
        assert qos == 1 or len(crew.done) == len(source.accepted)


@pytest.mark.parametrize("qos", [1, 2])
def test_a_delayed_job_reaches_a_home_that_has_ended_and_was_founded_on_another_node(closing, tmp_path, request, qos):
    # without copies, a dead node's outbox waits for that node
    cluster = Cluster(3, directory=tmp_path, store="fjall", at_once=True, shards=1, cluster={"replicas": 1}, **SETTINGS)
    request.addfinalizer(cluster.kill)
    cluster.await_votes()
    cluster.await_ready()
    nodes, crew = cluster.nodes, closing(Crew(cluster.nodes[:1], GROUPS[0], "jobs"))
    crew.scale_to_zero(1, qos=qos)
    crew.publish(1, qos=qos)

    def homes() -> list[int]:
        return [
            place
            for place in cluster.places
            if re.search(r"(?m)^corqtt_group_backlog_messages{.*} 1$", nodes[place].metrics_page())
        ]

    # the first job may have waited for the home on its publisher's node
    member = crew.workers[0]
    member.come_back()
    crew.await_done()
    member.disconnect()
    crew.publish(1, qos=qos)
    (home,) = until(homes, bool, "the job waits")
    sender = 1 if home == 2 else 2
    (third,) = set(cluster.places) - {home, sender}
    member.broker = nodes[third]
    member.come_back()
    crew.await_done()

    nodes[home].stop()
    cluster.await_ready(sender)
    (delayed,) = crew.publish(1, via=[crew.publisher(nodes[sender])], qos=qos)
    nodes[sender].kill()
    cluster.bring_back(home)
    cluster.await_ready(home, third)
    # the stop may have returned the last job
    crew.until(lambda: [row["backlog"] + row["held"] for row in get(nodes[home], "/api/v1/groups")[1]] == [0], "the home is empty")
    member.unsubscribe(crew.filter)
    crew.until(lambda: nodes[third].metric("corqtt_table_rows", table="routes") == 0, "the home ends", 30)
    nodes[home].stop()
    cluster.bring_back(sender)
    cluster.await_ready(sender, third)
    crew.hire(node=nodes[third], qos=qos)
    crew.await_done(crew.publish(1, via=[crew.publisher(nodes[third])], qos=qos))
    assert delayed not in crew.done
    cluster.bring_back(home)
    crew.await_done()
    assert qos == 1 or sorted(crew.done) == crew.accepted


def test_jobs_keep_their_order_while_two_nodes_lose_their_link(network, closing, tmp_path, request):
    cluster = Cluster(3, directory=tmp_path, store="fjall", at_once=True, shards=2, network=network, **SETTINGS)
    request.addfinalizer(cluster.kill)
    cluster.await_votes()
    cluster.await_ready()
    crews = [closing(Crew(cluster.nodes, group, "jobs")) for group in GROUPS]
    source = crews[0]
    for place in cluster.places:
        with cluster.inside(place):
            for crew in crews:
                crew.hire(node=cluster.nodes[place])
    with cluster.inside(0):
        publishers = [source.publisher()]
    for change in (lambda: network.cut(0, 1), network.heal):
        source.publish(5 * KEYS, via=publishers, key=key)
        change()
        source.publish(5 * KEYS, via=publishers, key=key)
        for crew in crews:
            crew.await_done(source.accepted, 60)
    for crew in crews:
        assert_in_order(crew, source.accepted)


def test_a_key_stays_with_its_member_on_a_stalled_node(closing, tmp_path):
    site = closing(Site(tmp_path, 3, SETTINGS))
    # without the leader, the others would wait for an election
    stalled = next(node for node in site.nodes if not node.metric("corqtt_raft_leader"))
    running = next(node for node in site.nodes if node is not stalled)
    crews = [closing(Crew([running], group, "jobs")) for group in GROUPS]
    holders = [crew.hire(HANGS, node=stalled) for crew in crews]
    source = crews[0]
    source.publish(2, via=[source.publisher()], key=lambda _: 0)
    for crew, holder in zip(crews, holders, strict=True):
        crew.until(lambda holder=holder: holder.held == source.accepted, "the member holds the key")
        crew.hire()
    source.publish(2, via=[source.publisher()], key=lambda _: 0)
    stalled.process.send_signal(signal.SIGSTOP)
    for crew in crews:
        crew.work_for(0.7)
    stalled.process.send_signal(signal.SIGCONT)
    for crew, holder in zip(crews, holders, strict=True):
        crew.work_for(0.1)
        assert not crew.done
        holder.job_seconds = 0
        crew.await_done(source.accepted)
        assert crew.done == source.accepted
