# SPDX-License-Identifier: Apache-2.0
"""What the chart renders."""

import contextlib
import hashlib
import http.server
import json
import threading

import kubernetes_validate
import pytest
import yaml

from deploy.chart import NAMESPACE, Release, helm
from harness.broker import ROOT

KUBERNETES = "1.33"
# kubernetes-validate has no schemas for the resources of other projects.
CUSTOM = {"Certificate", "HTTPRoute", "TCPRoute", "ServiceMonitor"}
EVERYTHING = {
    "mode": "cluster",
    "allowAnonymous": True,
    "image": {"pullSecrets": [{"name": "registry"}]},
    "podLabels": {"team": "iot"},
    "podAnnotations": {"note": "true"},
    "tolerations": [{"operator": "Exists"}],
    "livenessProbe": {"tcpSocket": {"port": "mqtt"}},
    "service": {"mqtt": {"type": "NodePort", "nodePort": "31883", "annotations": {"a": "b"}}},
    "ingress": {"enabled": True, "className": "traefik"},
    "gateway": {"enabled": True, "parentRefs": [{"name": "edge"}], "mqtt": {"enabled": True}},
    "tls": {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "ca"}}},
    "config": {"mqtt": {"quic": ":14567", "ws": "off"}, "redis": {"prefix": "{{ .Release.Name }}"}},
    "cluster": {"hardAntiAffinity": True, "raftImpl": 1},
    "persistence": {"storageClass": "fast"},
    "secret": {"create": True, "data": {"users.yml": "users: {}\n"}},
    "serviceMonitor": {"enabled": True, "namespace": "monitoring"},
}


def test_the_service_monitor_gives_the_job_name_that_the_alerts_need():
    monitor = Release({"allowAnonymous": True, "serviceMonitor": {"enabled": True}}).find("ServiceMonitor")
    ((relabeling,),) = (endpoint["relabelings"] for endpoint in monitor["spec"]["endpoints"])
    assert relabeling["targetLabel"] == "job"
    assert f'up{{job="{relabeling["replacement"]}"}}' in (ROOT / "configs/prometheus-alerts.yml").read_text()


def settings(release, file="config.yml"):
    return yaml.safe_load(release.find("ConfigMap")["data"][file])


@pytest.mark.parametrize("values", [{}, {"mode": "cluster"}, EVERYTHING], ids=["single", "cluster", "everything"])
def test_the_chart_passes_lint_and_the_schemas_of_kubernetes(values):
    linted = helm("lint --strict", values)
    assert linted.returncode == 0, linted.stdout
    for each in Release(values).objects:
        if each["kind"] not in CUSTOM:
            kubernetes_validate.validate(each, KUBERNETES, strict=True)


def test_every_option_has_its_effect():
    release = Release(EVERYTHING)
    assert CUSTOM | {"Ingress", "PodDisruptionBudget"} <= {each["kind"] for each in release.objects}
    ports = {port["name"]: port["protocol"] for port in release.find("Service")["spec"]["ports"]}
    assert ports == {"mqtt": "TCP", "dashboard": "TCP", "mqtt-tls": "TCP", "mqtt-quic": "UDP"}
    assert "httpGet" not in release.container["livenessProbe"]
    assert release.container["startupProbe"]["httpGet"]["path"] == "/healthz"
    assert release.container["readinessProbe"]["httpGet"]["path"] == "/readyz?rollout"
    assert [spread["topologyKey"] for spread in release.pod["topologySpreadConstraints"]] == ["topology.kubernetes.io/zone"]
    assert "topologySpreadConstraints" not in Release({"mode": "cluster", "cluster": {"zoneLabel": ""}}).pod
    pods = [settings(release, f"mq-corqtt-{ordinal}.yml") for ordinal in range(3)]
    assert [pod["cluster"]["raft-bootstrap"] for pod in pods] == [True, False, False]
    assert pods[0]["redis"]["prefix"] == "mq"
    assert pods[0]["mqtt"]["tls"]["server-cert"] == "/etc/comqtt/tls/tls.crt"
    metrics = release.files({"secret": {"secretName": "mq-corqtt-metrics"}})
    assert metrics["tokens"] == f"prometheus:metrics:{hashlib.sha256(metrics['token'].encode()).hexdigest()}\n"


@pytest.mark.parametrize("grace, drain", [(45, "30s"), (30, "20s"), (10, "5s")])
def test_the_drain_fits_into_the_grace_period(grace, drain):
    assert settings(Release({"terminationGracePeriodSeconds": grace}))["mqtt"]["limits"]["drain-timeout"] == drain


@pytest.mark.parametrize(
    "values, named",
    [
        ({"mode": "cluster", "replicaCount": 2}, "replicaCount"),
        ({"mode": "cluster", "replicaCount": 33}, "from 1 to 31"),
        ({"mode": "cluster", "persistence": {"enabled": False}}, "persistence.enabled"),
        ({"mode": "clustered"}, "mode"),
        ({"allowAnonymous": "false"}, "allowAnonymous"),
        ({"config": {"mqtt": {"listeners": [{"address": ":1884", "auth": 0}]}}}, "allowAnonymous"),
        ({"config": {"mqtt": {"limits": {"drain-timeout": "1m5s"}}}}, "terminationGracePeriodSeconds"),
        ({"tls": {"enabled": True}}, "tls.existingSecret"),
    ],
)
def test_values_that_cannot_work_are_named(values, named):
    done = helm("template mq", values)
    assert done.returncode != 0
    assert named in done.stderr


def test_scaling_restarts_no_pod():
    one, five = (Release({"mode": "cluster", "replicaCount": count}) for count in (1, 5))
    assert one.workload["spec"]["template"] == five.workload["spec"]["template"]
    assert five.find("ConfigMap")["data"]["roster"].split() == [f"mq-corqtt-{ordinal}" for ordinal in range(5)]


@contextlib.contextmanager
def upgrading(installed, tmp_path):
    """Flags with which Helm's `lookup` asks a stand-in for the API server, which has the objects of the installation."""
    groups = [{"name": name, "versions": [{"groupVersion": f"{name}/v1", "version": "v1"}]} for name in ("apps", "policy")]
    answers = {
        "/version": {"major": "1", "minor": "33", "gitVersion": f"v{KUBERNETES}.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": groups},
        f"/api/v1/namespaces/{NAMESPACE}/secrets/mq-corqtt-cluster": installed.find("Secret", "mq-corqtt-cluster"),
        f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/mq-corqtt": installed.workload,
    }
    for version, kind in {(each["apiVersion"], each["kind"]) for each in installed.objects}:
        path = "/api/v1" if version == "v1" else f"/apis/{version}"
        listed = answers.setdefault(path, {"kind": "APIResourceList", "groupVersion": version, "resources": []})
        listed["resources"].append({"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]})

    class Api(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            answer = answers.get(self.path.split("?")[0])
            self.send_response(200 if answer else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(answer or {}).encode())

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        (tmp_path / "kubeconfig").touch()
        flags = [f"--kubeconfig={tmp_path}/kubeconfig", f"--kube-apiserver=http://127.0.0.1:{server.server_port}"]
        try:
            yield ["--dry-run=server", "--is-upgrade", "--disable-openapi-validation", *flags]
        finally:
            server.shutdown()


def test_an_upgrade_keeps_the_cluster_secret(tmp_path):
    values, volume = {"mode": "cluster"}, {"secret": {"secretName": "mq-corqtt-cluster"}}
    installed = Release(values)
    with upgrading(installed, tmp_path) as flags:
        upgraded = Release(values, *flags)
    assert upgraded.files(volume) == installed.files(volume) != Release(values).files(volume)


def test_an_upgrade_to_one_pod_is_refused_if_it_restarts_that_pod(tmp_path):
    one, changed = {"mode": "cluster", "replicaCount": 1}, {"image": {"tag": "next"}}
    with upgrading(Release({"mode": "cluster", "replicaCount": 5}), tmp_path) as flags:
        assert "change replicaCount alone" in helm("template mq", one | changed, *flags).stderr
        assert helm("template mq", one, *flags).returncode == 0
        assert helm("template mq", one | changed | {"replicaCount": 3}, *flags).returncode == 0
    with upgrading(Release(one), tmp_path) as flags:
        assert helm("template mq", one | changed, *flags).returncode == 0
