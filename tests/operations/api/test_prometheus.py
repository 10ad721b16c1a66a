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
from harness.everything import node_with_everything
from harness.login import bearer
from harness.ports import free_ports

RULES, GRAFANA = ROOT / "configs/prometheus-alerts.yml", ROOT / "configs/grafana-dashboard.json"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with node_with_everything(tmp_path_factory.mktemp("scraped")) as (node, tokens):
        yield node, tokens["metrics"]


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


@pytest.mark.parametrize(
    ("alert", "metric", "bad", "good"),
    [
        ("CorqttCertificateExpires", "certificate_renewal_timestamp_seconds", ["0x20"], ["86400x20"]),
        ("CorqttTokenKeysStale", "auth_stale_key_sets", ["1x20"], ["0x20"]),
        ("CorqttStoreUnreachable", "store_unreachable", ["1x20"], ["0x20"]),
        ("CorqttStoreBacklogGrows", "store_backlog_operations", ["0+500x20"], ["0x20", "900 5000 " * 11]),
        ("CorqttGroupDeclined", "group_declined_messages", ["0x20", "3x20"], ["0x20", "0x17 3x3"]),
        ("CorqttOutputFills", "output_used_ratio", ["0+0.02x20"], ["0+0.001x20", "0.4x20", "0.8-0.02x20"]),
        ("CorqttDeadLettersHalfFull", "dead_letters_used_ratio", ["0.6x20"], ["0.4x20"]),
        ("CorqttOutputHalfFull", "output_used_ratio", ["0.6x20"], ["0.4x20"]),
        ("CorqttOutputFull", "output_used_ratio", ["0.95x20"], ["0.8x20"]),
        ("CorqttOutputFull", "output_refused_total", ["0+5x20"], ["5x20"]),
        ("CorqttNoLease", "lease_seconds", ["0x20"], ["1.5x20"]),
        ("CorqttTablesDiffer", "table_digest", ["1x20", "2x20"], ["1+2x20", "2+2x20"]),
        ("CorqttTablesDiffer", "table_digest", ["0x20", "2x20"], ["2x20", "2x20"]),
    ],
)
def test_an_alert_fires_on_bad_values_only(tmp_path, alert, metric, bad, good):
    check_alert(tmp_path, alert, {metric: bad}, {metric: good})


def test_a_worker_hangs_after_a_sixth_of_its_timeout(tmp_path):
    hung = {"group_held_age_seconds": ["0+60x20"], "group_ack_timeout_seconds": ["1800x20"]}
    check_alert(tmp_path, "CorqttWorkerHangs", hung, hung | {"group_ack_timeout_seconds": ["36000x20"]})


def test_a_group_has_stalled_only_if_no_node_with_a_backlog_gives_any_away(tmp_path):
    stalled = {"group_backlog_messages": ["9x20", "0x20"], "group_backlog_idle_seconds": ["0+60x20", "0x20"]}
    busy_elsewhere = stalled | {"group_backlog_messages": ["9x20", "9x20"]}
    check_alert(tmp_path, "CorqttGroupStalled", stalled, busy_elsewhere)


@pytest.mark.parametrize(
    ("connected", "refused", "fires"),
    [("1000x14 500x5", "0x14 500x5", True), ("0x20", "0+30x20", True), ("1000x20", "0+12x20", False), ("0x20", "0x14 3x5", False)],
    ids=["half-gives-up", "all-retry", "one-device-retries", "a-mistyped-password"],
)
def test_an_alert_fires_when_a_part_of_the_fleet_is_refused_at_login(tmp_path, connected, refused, fires):
    series = {
        'corqtt_connections{instance="a",shard="0",stage="live"}': connected,
        'corqtt_auth_logins_total{instance="a",result="refused"}': refused,
        'corqtt_auth_logins_total{instance="a",result="accepted"}': "0+500x20",
    }
    query = 'count(ALERTS{alertname="CorqttLoginsRefused", alertstate="firing"})'
    case = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": [{"labels": "{}", "value": 1}] * fires}],
    }
    run_promtool(tmp_path, [case])


@pytest.mark.parametrize(
    ("alert", "series"),
    [
        ("CorqttMessagesDropped", 'corqtt_messages_dropped_total{reason="queue-full-oldest"}'),
        ("CorqttMessagesDropped", 'corqtt_messages_dropped_total{reason="outbox-full"}'),
        ("CorqttMessagesDropped", 'corqtt_messages_dropped_total{reason="group-deserted"}'),
        ("CorqttStoreRowsDamaged", "corqtt_store_damaged_rows_total"),
        ("CorqttDeadLettersDropped", "corqtt_dead_letters_dropped_total"),
        ("CorqttEventsLost", 'corqtt_webhook_events_total{outcome="dropped_full"}'),
        ("CorqttBridgeRecordsLost", 'corqtt_bridge_records_total{outcome="dropped_full"}'),
    ],
)
def test_one_burst_of_losses_fires_its_alert_at_once_and_for_a_while(tmp_path, alert, series):
    # one sample a minute; the loss is seen at minute 20
    firing_at = {
        "0x19 900x20": (20, 28),
        "_x20 900x20": (20, 28),
        "0x19 900 0x19": (20, 28),
        "0x40": (),
        "900x12 _x7 900x20": (),
    }
    query = f'count(ALERTS{{alertname="{alert}", alertstate="firing"}})'
    cases = [
        {
            "interval": "1m",
            "input_series": [{"series": series, "values": values}],
            "promql_expr_test": [
                {"expr": query, "eval_time": f"{at}m", "exp_samples": [{"labels": "{}", "value": 1}] * (at in minutes)}
                for at in (19, 20, 28, 35)
            ],
        }
        for values, minutes in firing_at.items()
    ]
    run_promtool(tmp_path, cases)


def run_promtool(tmp_path, cases):
    (tmp_path / "cases.yml").write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": cases}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "cases.yml"], check=True)


def check_alert(tmp_path, alert, bad, good):
    """By metric, `bad` and `good` have a series for each node, in promtool's notation, with one sample a minute."""

    def case(metrics, expected):
        query = f'count(ALERTS{{alertname="{alert}", alertstate="firing"}})'
        inputs = [
            {"series": f'corqtt_{metric}{{instance="{at}"}}', "values": each.strip()}
            for metric, series in metrics.items()
            for at, each in enumerate(series)
        ]
        return {
            "interval": "1m",
            "input_series": inputs,
            "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": expected}],
        }

    run_promtool(tmp_path, [case(bad, [{"labels": "{}", "value": 1}]), case(good, [])])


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
