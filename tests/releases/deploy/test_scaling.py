# SPDX-License-Identifier: Apache-2.0
"""Scaling and restarting the chart's StatefulSet, with its pods as processes.

Kubernetes deletes all surplus pods at once, and updates a mounted ConfigMap late, and not at all in a terminating pod.
"""

import shutil
import signal

import pytest

from harness.servers.redis import Redis
from releases.deploy.chart import Release, terminate
from releases.deploy.conftest import PLACES
from releases.deploy.nodes import ask, await_one_cluster, foundings, log_in_as_admin, members

SESSIONS_PER_POD = 2
# `helm template` would generate another cluster secret for each release.
SECRET = {"cluster": {"existingSecret": "mq-corqtt"}, "secret": {"create": True, "data": {"secret": "one for all releases"}}}


class StatefulSet:
    """Pods with persistent sessions on each, which all subscribe to `news`."""

    def __init__(self, site, replicas, **config):
        self.site, self.pods, self._config = site, [], {"shards": 1, **config}
        # The messages that each client is owed.
        self.owed = {}
        self._published = 0
        self.scale(replicas)
        self.ids = await_one_cluster(self.pods)
        self.open_sessions(self.pods)

    def render(self, replicas, **values):
        values |= {"mode": "cluster", "allowAnonymous": True, "replicaCount": replicas, "config": self._config}
        self.release = Release(values | SECRET)

    def scale(self, replicas):
        """`helm upgrade`, before any running pod sees the new ConfigMap."""
        self.render(replicas)
        terminate(self.pods[replicas:])
        self.pods[replicas:] = []
        self.pods += [self.release.start(self.site, ordinal) for ordinal in range(len(self.pods), replicas)]

    def start_again(self, ordinals):
        for ordinal in ordinals:
            self.pods[ordinal] = self.release.start(self.site, ordinal)

    def settle(self):
        """The pods see the ConfigMap, and become the only members. Returns the names of those with a new Raft id."""
        for pod in self.pods:
            self.release.refresh(pod)
        ids = await_one_cluster(self.pods)
        self.pods[0].until(lambda: all(members(pod) == ids for pod in self.pods), "no other member is left")
        assert foundings(self.site) == 1
        before, self.ids = self.ids, ids
        return sorted(name for name in ids if ids[name] != before.get(name))

    def open_sessions(self, pods):
        for pod in pods:
            for number in range(SESSIONS_PER_POD):
                client = f"pod{pod.place}-{self._published}-{number}"
                assert self.site.client("mosquitto_sub", pod, "-c", "-i", client, "-t", "news", "-E").returncode == 0
                self.owed[client] = []
        self.publish()

    def publish(self):
        """One message at each pod."""
        for pod in self.pods:
            self._published += 1
            assert self.site.client("mosquitto_pub", pod, "-t", "news", "-m", str(self._published)).returncode == 0
            for messages in self.owed.values():
                messages.append(self._published)

    def assert_every_session(self):
        """Each has its subscription, and each of its messages once."""
        self.publish()
        for turn, (client, owed) in enumerate(self.owed.items()):
            pod = self.pods[turn % len(self.pods)]
            done = self.site.client("mosquitto_sub", pod, "-c", "-i", client, "-t", "other", "-C", str(len(owed)), "-W", "20")
            assert sorted(map(int, done.stdout.split())) == owed, (client, done.stderr)

    def assert_no_session(self, client):
        """A message that was queued for the client would come before the retained one."""
        assert self.site.publish(self.pods[0], "marker")
        assert self.site.receives(self.pods[-1], "marker", "-c", "-i", client)


def names(*ordinals):
    return [f"mq-corqtt-{ordinal}" for ordinal in ordinals]


def test_3_to_1_and_back(site):
    cluster = StatefulSet(site, 3)
    cluster.scale(1)
    # Pod 0 serves before it knows the new size, which after `kubectl scale` it never does.
    assert list(await_one_cluster(cluster.pods)) == names(0)
    cluster.publish()
    assert cluster.settle() == []
    cluster.scale(3)
    assert cluster.settle() == names(1, 2)
    cluster.assert_every_session()


@pytest.mark.full
@pytest.mark.parametrize("replicas", [3, 5])
def test_down_to_1_when_the_pods_see_the_roster_before_the_signal(site, replicas):
    cluster = StatefulSet(site, replicas)
    cluster.render(1)
    for pod in cluster.pods:
        cluster.release.refresh(pod)
    cluster.scale(1)
    assert cluster.settle() == []
    terminate(cluster.pods)
    cluster.start_again([0])
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.mark.full
@pytest.mark.parametrize("order", [(2, 1), (1, 2)], ids=str)
def test_3_to_1_when_the_signals_come_far_apart(site, order):
    cluster = StatefulSet(site, 3)
    for ordinal in order:
        terminate([cluster.pods[ordinal]])
    cluster.scale(1)
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.mark.full
def test_3_to_1_loses_no_message_while_the_leader_is_scaled_away(site):
    cluster = StatefulSet(site, 3)
    cluster.pods[0].stop(signal.SIGKILL)
    cluster.pods[1].until(lambda: ask(cluster.pods[1], "/readyz")[1].get("leader") in names(1, 2), "another pod leads")
    cluster.start_again([0])
    cluster.settle()
    surplus = [cluster.pods.pop(), cluster.pods.pop()]
    for pod in surplus:
        pod.process.send_signal(signal.SIGTERM)
    while any(pod.process.poll() is None for pod in surplus):
        cluster.publish()
    terminate(surplus)
    cluster.scale(1)
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.mark.full
def test_scaling_up_and_down_again_mends_a_scale_down_that_stopped_all_pods(site):
    cluster = StatefulSet(site, 3)
    terminate(cluster.pods)
    cluster.scale(1)
    cluster.start_again([0])
    cluster.pods[0].await_log("waits for its cluster")
    cluster.scale(3)
    assert cluster.settle() == []
    cluster.scale(1)
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.fixture(params=["embedded", "redis"])
def store(request, site):
    """The settings of each kind of store. Redis runs on the clients' machine."""
    if request.param == "embedded":
        yield {}
        return
    with site.network.inside(PLACES - 1):
        redis = Redis(site.network.host(PLACES - 1))
    yield {"storage-way": 3, "redis": {"options": {"addr": redis.address}}}
    redis.close()


@pytest.mark.full
def test_5_to_3_to_5(site, store):
    cluster = StatefulSet(site, 5, **store)
    cluster.scale(3)
    assert cluster.settle() == []
    cluster.publish()
    ended = "pod4-0-0"
    assert site.client("mosquitto_sub", cluster.pods[0], "-i", ended, "-t", "other", "-E").returncode == 0
    del cluster.owed[ended]
    cluster.scale(5)
    assert cluster.settle() == names(3, 4)
    cluster.open_sessions(cluster.pods[3:])
    cluster.assert_every_session()
    cluster.assert_no_session(ended)


@pytest.mark.full
def test_5_to_3_during_a_rolling_update(site):
    cluster = StatefulSet(site, 5)
    cluster.render(3, podAnnotations={"changed": "yes"})
    terminate(cluster.pods[2:])
    del cluster.pods[3:]
    cluster.start_again([2])
    for ordinal in (1, 0):
        await_one_cluster(cluster.pods)
        terminate([cluster.pods[ordinal]])
        cluster.start_again([ordinal])
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.mark.full
def test_pods_that_know_that_they_are_surplus_wait_for_a_restarting_pod_0(site):
    cluster = StatefulSet(site, 3)
    cluster.render(1)
    for pod in cluster.pods:
        cluster.release.refresh(pod)
        pod.process.send_signal(signal.SIGTERM)
    assert cluster.pods[0].stop() == 0
    cluster.start_again([0])
    cluster.scale(1)
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.mark.full
def test_pods_that_return_before_their_removal_are_the_same_members(site):
    cluster = StatefulSet(site, 3)
    cluster.scale(1)
    await_one_cluster(cluster.pods)
    cluster.scale(3)
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.mark.full
def test_a_restart_stays_a_restart(site):
    cluster = StatefulSet(site, 3)
    for ordinal in (2, 1, 0):
        terminate([cluster.pods[ordinal]])
        assert {each["raft"] for each in ask(cluster.pods[ordinal - 1], "/cluster/ms")[1]} <= {"leader", "follower"}
        cluster.start_again([ordinal])
        assert cluster.settle() == []
        cluster.publish()
    cluster.pods[1].stop(signal.SIGKILL)
    cluster.start_again([1])
    assert cluster.settle() == []

    # All pods keep their votes, so any two are a majority.
    terminate(cluster.pods)
    cluster.start_again([1, 2])
    await_one_cluster(cluster.pods[1:])
    cluster.start_again([0])
    assert cluster.settle() == []
    cluster.assert_every_session()


@pytest.mark.full
def test_a_killed_surplus_pod_keeps_its_sessions_until_they_are_given_up(site):
    cluster = StatefulSet(site, 3)
    first, admin = cluster.pods[0], log_in_as_admin(cluster.pods)
    # Before pod 1's store has its third copy, pod 0 can adopt it alone.
    first.until(lambda: ask(first, "/readyz?copies=complete")[0] == 200, "each store has its copies")
    cluster.pods.pop().stop(signal.SIGKILL)
    cluster.scale(1)
    cluster.release.refresh(first)
    first.until(lambda: first.log.count("scaled away before it had handed everything over") == 2, "both pods are named")
    assert members(first) == cluster.ids
    cluster.publish()

    assert ask(first, "/api/v1/node/mq-corqtt-2?force=true", "DELETE", admin)[1]["sessions_lost"] == SESSIONS_PER_POD
    cluster.scale(3)
    assert cluster.settle() == names(2)
    lost = [client for client in cluster.owed if client.startswith("pod2")]
    for client in lost:
        del cluster.owed[client]
        cluster.assert_no_session(client)
    cluster.assert_every_session()


@pytest.mark.full
def test_returning_pods_bring_back_no_retained_message_that_the_cluster_has_forgotten(site):
    cluster = StatefulSet(site, 3)
    assert site.publish(cluster.pods[2], "old/stale")
    cluster.scale(1)
    cluster.settle()
    # Quicker than deleting the message, and waiting until its tombstone has expired.
    terminate(cluster.pods)
    shutil.rmtree(cluster.pods[0].volumes["data"] / "comqtt.db")
    cluster.start_again([0])
    await_one_cluster(cluster.pods)
    assert site.publish(cluster.pods[0], "old/kept")
    cluster.scale(3)
    assert cluster.settle() == names(1, 2)
    for pod in cluster.pods:
        assert site.client("mosquitto_sub", pod, "-t", "old/#", "-W", "1").stdout == "old/kept\n"
