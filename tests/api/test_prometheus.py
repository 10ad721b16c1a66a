# SPDX-License-Identifier: Apache-2.0
"""A real Prometheus, and the alert rules and the Grafana dashboard in configs/."""

import contextlib
import json
import re
import subprocess
import urllib.request
from urllib.parse import urlencode

import pytest
import yaml

from harness import Deadline
from harness.broker import ROOT
from harness.cluster import Cluster, free_ports
from harness.login import bearer, dashboard_command

RULES, GRAFANA = ROOT / "configs/prometheus-alerts.yml", ROOT / "configs/grafana-dashboard.json"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node with a peer, a store, an auth source and a bridge, and a token for it."""
    directory = tmp_path_factory.mktemp("scraped")
    token = dashboard_command("token", directory / "tokens", "prometheus")
    (directory / "users.yml").write_text("users: {}\n")
    options = {"brokers": [f"127.0.0.1:{free_ports(1)[0]}"], "topic": "t", "async": True}
    (directory / "bridge.yml").write_text(yaml.safe_dump({"kafka-options": options, "buffer": {"disk-bytes": 0}}))
    more = {
        "bridge-way": 1,
        "bridge-path": str(directory / "bridge.yml"),
        "auth": {"way": 1, "datasource": "file", "conf-path": str(directory / "users.yml")},
        "dashboard": {"tokens-file": str(directory / "tokens"), "require-login": True},
    }
    cluster = Cluster(2, directory=directory, at_once=True, more=more)
    try:
        cluster.await_ready()
        yield cluster.nodes[0], token
    finally:
        cluster.kill()


def test_the_files_name_only_metrics_that_exist(node):
    served = set(re.findall(r"^corqtt_\w+", bearer(*node).request("GET", "/metrics").body.decode(), re.MULTILINE))
    for path in (RULES, GRAFANA):
        named = set(re.findall(r"corqtt_\w+", path.read_text()))
        assert named
        assert named - served == set(), path.name


def test_promtool_accepts_the_rules_and_the_queries_of_the_dashboard(tmp_path):
    queries = [target["expr"] for panel in json.loads(GRAFANA.read_text())["panels"] for target in panel["targets"]]
    rules = [{"record": f"panel{at}", "expr": query.replace("$__rate_interval", "1m")} for at, query in enumerate(queries)]
    (tmp_path / "panels.yml").write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", RULES, tmp_path / "panels.yml"], check=True)


def test_prometheus_scrapes_with_a_token(node, tmp_path):
    broker, token = node
    job = {
        "job_name": "corqtt",
        "authorization": {"credentials": token},
        "static_configs": [{"targets": ["{}:{}".format(*broker.http)]}],
    }
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump({"global": {"scrape_interval": "2s"}, "scrape_configs": [job]}))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    url = f"http://{address}/api/v1/query?{urlencode({'query': 'corqtt_build_info'})}"
    with subprocess.Popen(["prometheus", *flags], cwd=tmp_path) as prometheus:
        try:
            deadline, found = Deadline("Prometheus has scraped the node", 90), []
            while not found:
                assert prometheus.poll() is None
                deadline.pause()
                with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=10) as answer:
                    found = json.load(answer)["data"]["result"]
        finally:
            prometheus.kill()
    assert found[0]["metric"]["job"] == "corqtt"
