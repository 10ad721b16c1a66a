# SPDX-License-Identifier: Apache-2.0
"""One cluster goes through "Go to production", and then through each page that it leads to, as written."""

import json
import shutil

import pytest

from harness import DEADLINE, Deadline
from harness.broker import ROOT
from harness.manual.examples import Examples
from harness.manual.production import OPERATIONS

BALANCER, MONITORING, BACKUP = Examples("load-balancer.md"), Examples("monitoring.md"), Examples("backup.md")
(RESET,) = Examples("dashboard.md")["passwd /etc/corqtt/users/dashboard.json"]
DELIVER, RESTART = OPERATIONS["Change the settings of all nodes"], OPERATIONS["Restart all nodes"]


def add_user(site, name):
    site.run(f"corqtt ctl users add {name} --generate --acl 'plant/{name}/#=readwrite' > {name}.password")


def add_load_balancer(site):
    settings, *commands = BALANCER["Set up HAProxy"]
    site.install_haproxy(5, "10.0.0.10")
    shutil.copy(ROOT / "configs/haproxy.cfg", site.home)
    site.edit("site/cluster.yml", settings.text)
    for block in commands:
        site.terminal.run(block)
    site.client(10, "balanced")
    assert site.ctl("clients balanced")[0]["ip"].startswith("10.0.0.6")


def add_alerts(site):
    token, settings, prometheus = MONITORING["Prometheus and Grafana"]
    site.terminal.run(token)
    site.edit("site/cluster.yml", settings.text)
    site.follow(DELIVER + RESTART)
    (site.home / "prometheus.yml").write_text("global: {scrape_interval: 1s, evaluation_interval: 1s}\n" + prometheus.text)
    for file in (site.home / "site/ca.pem", ROOT / "configs/prometheus-alerts.yml"):
        shutil.copy(file, site.home)
    site.start("prometheus", "--config.file=prometheus.yml", "--web.listen-address=127.0.0.1:9090", "--log.level=warn")
    await_series(site, "corqtt_connections_max", 3)


def await_series(site, query, count):
    deadline = Deadline(f"Prometheus has {count} of {query}")
    ask = f"curl -fs 127.0.0.1:9090/api/v1/query --data-urlencode 'query={query}' || echo '{{}}'"
    while len(json.loads(site.run(ask)).get("data", {}).get("result", [])) != count:
        deadline.pause()


def reset_password(site):
    site.run_on(2, f"echo a new password | {RESET.text}")
    (site.home / "site/admin.password").write_text("a new password\n")
    deadline = Deadline("the old login ends")
    while site.run("corqtt ctl nodes > /dev/null || echo $?") != "4\n":
        deadline.pause()
    site.run("corqtt ctl login < site/admin.password")


@Examples("production.md").runs()
@pytest.mark.servers(5)
@pytest.mark.timeout(DEADLINE * 20)
@BALANCER.runs()
@MONITORING.runs("Prometheus and Grafana")
@BACKUP.runs("Take a backup", "Restore a cluster")
def test_users_that_were_added_on_the_way_log_in_after_the_loss_of_all_servers(site):
    add_user(site, "early")
    add_load_balancer(site)
    add_alerts(site)
    add_user(site, "monitored")

    token, job = BACKUP["Take a backup"]
    site.terminal.run(token)
    site.follow(DELIVER)
    site.terminal.run(job)
    reset_password(site)

    site.edit("site/cluster.yml", "mqtt: {options: {capabilities: {maximum-packet-size: 64KiB}}}")
    site.follow(DELIVER)
    site.add(4)
    assert {site.client(host, "limits").connack.properties["maximum_packet_size"] for host in (1, 2, 3, 4)} == {64 << 10}
    add_user(site, "late")
    site.run("corqtt ctl users acl app --delete '#' --acl 'readings=readwrite'; corqtt ctl users delete sensor-1 --yes")
    site.queue_messages(4)
    assert site.problems() == []
    site.run("corqtt backup monday.backup")
    assert (site.home / "monday.backup").stat().st_mode & 0o777 == 0o600

    for number in (1, 2, 3, 4):
        site.kill(number)
    await_series(site, 'ALERTS{alertname="CorqttNodeDown"}', 3)
    for number in (1, 2, 3):
        site.install(number)
    assert "restored 4 MQTT users" in "".join(map(site.terminal.run, BACKUP["Restore a cluster"]))

    for host in (1, 2, 3, 10):
        assert [site.logs_in(host, user) for user in ("early", "monitored", "late", "sensor-1")] == [True, True, True, False]
    assert site.ctl("users acl app") == [{"topic": "$SYS/#", "access": 1}, {"topic": "readings", "access": 3}]
    site.expect_messages(10)
    await_series(site, 'ALERTS{alertname="CorqttNodeDown"}', 0)
