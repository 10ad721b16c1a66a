# SPDX-License-Identifier: Apache-2.0
"""The pods of the rendered chart, as processes."""

import itertools
import signal
import subprocess
import urllib.request

import pytest

from harness.broker import binary
from harness.certificates import Authority
from releases.deploy.chart import Release
from releases.deploy.nodes import ask, await_one_cluster, foundings, voters

CLUSTER = {"mode": "cluster", "allowAnonymous": True, "config": {"shards": 1}}
WAITS = "waiting for a majority of the seeds"
# The broker logs this after 10 s without a leader, twice as long as a founder without the majority rule waits.
WAITED_LONG = "waits for its cluster"
ORDERS = [pytest.param(order, marks=[] if order == (2, 1, 0) else pytest.mark.full) for order in itertools.permutations(range(3))]


def start_all(site, release):
    pods = [release.start(site, ordinal) for ordinal in range(3)]
    return pods, await_one_cluster(pods)


def assert_replaced(site, pods, before):
    after = await_one_cluster(pods)
    assert [name for name in before if after[name] != before[name]] == ["mq-corqtt-0"]
    assert foundings(site) == 1
    assert site.receives(pods[0], "before")


@pytest.mark.parametrize("order", ORDERS, ids=str)
def test_pods_form_one_cluster_and_again_after_pod_0_is_wiped(site, order):
    release, started = Release(CLUSTER), {}
    for ordinal in order:
        started[ordinal] = release.start(site, ordinal)
        started[ordinal].await_log("local member")
    pods = [started[ordinal] for ordinal in range(3)]
    before = await_one_cluster(pods)
    assert site.publish(pods[1], "before")
    assert site.receives(pods[2], "before")
    # At once and at a new address, so that the others still take the old pod for alive.
    pods[0].stop(signal.SIGKILL)
    pods[0] = release.start(site, 0, place=3, claim="empty")
    assert_replaced(site, pods, before)


def test_a_pod_has_its_zone_and_is_ready_only_when_the_next_one_may_stop(site):
    release = Release(CLUSTER)
    probe = release.container["readinessProbe"]["httpGet"]["path"]
    pods = [release.start(site, ordinal, zone=f"zone-{ordinal}") for ordinal in range(3)]
    for pod in pods:
        pod.until(lambda pod=pod: ask(pod, probe)[0] == 200, "the pod is ready")
    assert ask(pods[2], "/cluster/conf")[1]["cluster"]["zone"] == "zone-2"
    pods[2].stop(signal.SIGKILL)
    pods[2] = release.start(site, 2, claim="empty")
    assert [ask(pod, probe)[0] for pod in pods[:2]] == [200, 200], "a pod that was ready stays in the Service"
    pods[2].until(lambda: ask(pods[2], probe)[0] == 200, "the empty pod is ready")
    assert ask(pods[2], "/readyz?copies=complete")[1].get("copies") == "complete"
    assert len(voters(pods[2])) == 3


def test_a_single_broker_is_closed_until_its_secret_has_a_user(site, tmp_path):
    # As comqtt's values have them.
    unset = {"auth": {"way": 0, "datasource": 0, "conf-path": ""}, "redis": {"options": {"addr": ""}}}
    pod = Release({"config": unset}).start(site)
    pod.await_log("server started")
    assert not site.publish(pod, "closed")
    assert pod.stop() == 0

    users = tmp_path / "users.yml"
    subprocess.run([binary(), "passwd", users, "ann", "--hash=scram", "--acl", "#=3"], input=b"secret\n", check=True)
    files = {"users.yml": users.read_text()}
    pod = Release({"secret": {"create": True, "data": files}}).start(site)
    pod.await_log("server started")
    assert site.publish(pod, "open", "-u", "ann", "-P", "secret")
    assert not site.publish(pod, "closed")


def test_a_wiped_pod_0_waits_while_the_others_are_down(site):
    release = Release(CLUSTER)
    pods, before = start_all(site, release)
    assert site.publish(pods[1], "before")
    for pod in pods:
        pod.stop(signal.SIGKILL)
    pods[0] = release.start(site, 0, claim="empty")
    pods[0].await_log(WAITED_LONG)
    assert WAITS in pods[0].log
    assert (ask(pods[0], "/healthz")[0], ask(pods[0], "/readyz")[0], foundings(site)) == (200, 503, 1)
    pods[1:] = [release.start(site, ordinal) for ordinal in (1, 2)]
    assert_replaced(site, pods, before)


@pytest.mark.full
def test_a_wiped_pod_0_waits_while_the_others_stand_still(site):
    release = Release(CLUSTER)
    pods, before = start_all(site, release)
    assert site.publish(pods[1], "before")
    assert pods[0].stop() == 0
    for pod in pods[1:]:
        pod.process.send_signal(signal.SIGSTOP)
    pods[0] = release.start(site, 0, claim="empty")
    pods[0].await_log(WAITED_LONG)
    for pod in pods[1:]:
        pod.process.send_signal(signal.SIGCONT)
    assert_replaced(site, pods, before)


@pytest.mark.full
def test_one_pod_with_a_cluster_outweighs_two_wiped_ones(site):
    release = Release(CLUSTER)
    pods, _ = start_all(site, release)
    for pod in pods[:2]:
        pod.stop(signal.SIGKILL)
    wiped = [release.start(site, ordinal, claim=f"empty-{ordinal}") for ordinal in (0, 1)]
    wiped[0].await_log(WAITED_LONG)
    assert foundings(site) == 1


@pytest.mark.full
def test_a_live_member_is_not_replaced(site):
    release = Release(CLUSTER)
    pods, before = start_all(site, release)
    twin = release.start(site, 0, place=3, claim="empty")
    twin.await_log(WAITED_LONG)
    assert await_one_cluster(pods) == before
    assert ask(twin, "/readyz")[0] == 503


def test_a_pod_with_a_certificate_serves_tls_https_and_its_metrics_token(site, tmp_path):
    authority = Authority(tmp_path)
    authority.issue_server()
    files = {"tls.crt": (tmp_path / "server.pem").read_text(), "tls.key": (tmp_path / "server.key").read_text()}
    https = {"server-cert": "/etc/comqtt/tls/tls.crt", "server-key": "/etc/comqtt/tls/tls.key"}
    release = Release(
        {
            "allowAnonymous": True,
            "secret": {"create": True, "data": files},
            "tls": {"enabled": True, "existingSecret": "mq-corqtt"},
            "serviceMonitor": {"enabled": True},
            "config": {"dashboard": {"tls": https, "require-login": True}},
        }
    )
    pod = release.start(site)
    pod.await_log("server started")
    assert site.publish(pod, "encrypted", "-p", "8883", "--cafile", tmp_path / "ca.pem", "--insecure")
    health = pod.run(*pod.image.health_check, *release.container["args"])
    assert health.returncode == 0, health.stderr
    token = release.files({"secret": {"secretName": "mq-corqtt-metrics"}})["token"]
    scrape = urllib.request.Request("https://127.0.0.1:8080/metrics", headers={"Authorization": f"Bearer {token}"})
    with site.network.inside(pod.place), urllib.request.urlopen(scrape, context=authority.context()) as answer:
        assert b"corqtt_" in answer.read()
