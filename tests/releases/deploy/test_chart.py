# SPDX-License-Identifier: Apache-2.0
"""What the chart renders."""

import hashlib

import kubernetes_validate
import pytest
import yaml

from harness.broker import ROOT
from releases.deploy.chart import Release, helm

KUBERNETES = "1.33"
# kubernetes-validate has no schemas for the resources of other projects.
CUSTOM = {"Certificate", "HTTPRoute", "TCPRoute", "ServiceMonitor"}
EVERYTHING = {
    "mode": "cluster",
    "allowAnonymous": True,
    "image": {"pullSecrets": [{"name": "registry"}]},
    "podLabels": {"team": "iot"},
    "podAnnotations": {"note": "true"},
    "env": {"SITE": "north"},
    "envFrom": [{"secretRef": {"name": "mq-corqtt"}}],
    "extraVolumes": [{"name": "archive", "persistentVolumeClaim": {"claimName": "archive"}}],
    "extraVolumeMounts": [{"name": "archive", "mountPath": "/archive"}],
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
    assert ports == {"mqtt": "TCP", "mqtt-tls": "TCP", "mqtt-quic": "UDP"}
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


def test_anonymous_clients_are_written_into_the_settings_without_an_auth_block():
    assert settings(Release({"allowAnonymous": True, "config": {"auth": None}}))["auth"] == {"way": "anonymous"}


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
        ({"extraVolumes": [{"name": "data", "emptyDir": {}}]}, "extraVolumes"),
        ({"service": {"ws": {"type": "Loadbalancer"}}}, "LoadBalancer"),
        ({"secret": {"create": True, "data": {"users": {"yml": "users: {}"}}}}, "secret.data.users\\.yml"),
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


def services(values):
    """The type and the ports of each Service for clients, by what follows the release's name."""
    specs = {each["metadata"]["name"]: each["spec"] for each in Release(values).objects if each["kind"] == "Service"}
    found = {name: [spec["type"], *(port["port"] for port in spec["ports"])] for name, spec in specs.items()}
    return {name.removeprefix("mq-corqtt"): service for name, service in found.items()}


@pytest.mark.parametrize(
    "types, config, wanted",
    [
        ({}, {}, {"": ["ClusterIP", 1883, 1882, 8080, 8883]}),
        ({"mqtt": "LoadBalancer"}, {"tcp": "off"}, {"": ["LoadBalancer", 8883], "-internal": ["ClusterIP", 1882, 8080]}),
        ({"mqtt": "NodePort", "ws": "NodePort"}, {}, {"": ["NodePort", 1883, 1882, 8883], "-internal": ["ClusterIP", 8080]}),
        ({"tls": "LoadBalancer"}, {}, {"": ["ClusterIP", 1883, 1882, 8080], "-tls": ["LoadBalancer", 8883]}),
    ],
)
def test_a_port_is_published_only_by_its_own_type(types, config, wanted):
    values = {"service": {key: {"type": kind} for key, kind in types.items()}, "config": {"mqtt": config}}
    assert services(values | {"tls": {"enabled": True, "existingSecret": "tls"}}) == wanted


@pytest.mark.parametrize("kind, count", [("ClusterIP", 0), ("NodePort", 1), ("LoadBalancer", 2)])
def test_a_service_has_the_fields_that_its_type_allows(kind, count):
    fields = {"externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ["192.0.2.0/24"]}
    spec = Release({"service": {"mqtt": {"type": kind, **fields}}}).find("Service")["spec"]
    assert [(key, spec[key]) for key in fields if key in spec] == list(fields.items())[:count]


@pytest.mark.parametrize("tls, ws, wanted", [(":8883", "0.0.0.0:1882", [1882, 8080, 8883]), ("127.0.0.1:8883", ":8084", [8080])])
def test_listed_listeners_on_the_usual_ports_are_in_the_service(tls, ws, wanted):
    mqtt = {"tcp": "off", "ws": "off", "listeners": [{"kind": "tls", "address": tls}, {"kind": "wss", "address": ws}]}
    release = Release({"allowAnonymous": True, "tls": {"enabled": True, "existingSecret": "tls"}, "config": {"mqtt": mqtt}})
    assert [port["port"] for port in release.find("Service")["spec"]["ports"]] == wanted
    assert "--tls=:8883" not in release.container["args"]


@pytest.mark.parametrize("tcp, port", [(":1883", "1883"), ("off", "8080")])
def test_helm_test_asks_an_open_port(tcp, port):
    pod = Release({"allowAnonymous": True, "config": {"mqtt": {"tcp": tcp}}}).find("Pod", "mq-corqtt-test")
    assert port in " ".join(pod["spec"]["containers"][0]["command"])


def test_a_map_of_variables_takes_references_and_leaves_out_null():
    reference = {"valueFrom": {"secretKeyRef": {"name": "redis", "key": "password"}}}
    found = Release({"env": {"COUNT": 0, "GONE": None, "PASSWORD": reference}}).container["env"]
    assert found == [{"name": "COUNT", "value": "0"}, {"name": "PASSWORD", **reference}]


def test_a_tag_of_digits_keeps_its_form():
    assert Release({"image": {"tag": 20270104}}).container["image"] == "corqtt:20270104"


def test_annotations_and_references_follow_the_ports():
    annotated = {key: {"annotations": {key: "yes"}} for key in ("mqtt", "ws", "dashboard", "headless")}
    annotated["mqtt"]["type"] = "LoadBalancer"
    release = Release(EVERYTHING | {"service": annotated, "allowAnonymous": False})
    for suffix, keys in {"": ["mqtt"], "-internal": ["dashboard", "ws"], "-headless": ["headless"]}.items():
        assert sorted(release.find("Service", f"mq-corqtt{suffix}")["metadata"]["annotations"]) == keys
    for each in (*map(release.find, ("Ingress", "HTTPRoute", "Certificate")), release.find("Pod", "mq-corqtt-test")):
        assert "mq-corqtt-internal" in yaml.safe_dump(each["spec"])


def test_the_check_has_the_new_files_and_takes_nothing_from_the_brokers():
    release = Release(EVERYTHING)
    (job,) = (each["spec"]["template"] for each in release.objects if each["kind"] == "Job")
    (container,) = job["spec"]["containers"]
    assert container["args"] == [*release.container["args"], "--check"]
    assert {"name": "SITE", "value": "north"} in container["env"]
    assert container["envFrom"] == [{"secretRef": {"name": "mq-corqtt-check"}}]
    volumes = {volume["name"]: volume for volume in job["spec"]["volumes"]}
    for volume in release.pod["volumes"]:
        if volume["name"] in ("config", "secrets"):
            assert volumes[volume["name"]] != volume
            assert release.files(volumes[volume["name"]]) == release.files(volume)
    assert volumes["tls"]["secret"]["optional"]
    assert volumes["archive"] == {"name": "archive", "emptyDir": {}}
    assert not release.find("Service")["spec"]["selector"].items() <= job["metadata"]["labels"].items()


def test_the_check_needs_nothing_that_the_release_may_bring():
    values = {
        "env": {
            "PASSWORD": {"valueFrom": {"secretKeyRef": {"name": "redis", "key": "password"}}},
            "DATA": {"valueFrom": {"configMapKeyRef": {"name": "site", "key": "data"}}},
        },
        "envFrom": [{"secretRef": {"name": "tokens"}}, {"configMapRef": {"name": "site"}}],
        "extraVolumes": [
            {"name": "both", "projected": {"sources": [{"secret": {"name": "tokens"}}, {"configMap": {"name": "site"}}]}},
            {"name": "vault", "csi": {"driver": "secrets-store.csi.k8s.io"}},
        ],
        "serviceAccount": {"create": False, "name": "of-the-parent"},
        "priorityClassName": "of-the-parent",
    }
    release = Release(values)
    (job,) = (each for each in release.objects if each["kind"] == "Job")
    kubernetes_validate.validate(job, KUBERNETES, strict=True)
    pod = job["spec"]["template"]["spec"]
    (container,), volumes = pod["containers"], {volume["name"]: volume for volume in pod["volumes"]}
    sources = [each["valueFrom"] for each in container["env"] if "valueFrom" in each]
    sources += container["envFrom"] + volumes["both"]["projected"]["sources"]
    assert [reference.get("optional") for source in sources for reference in source.values()] == [True] * 6
    assert {"name": "CORQTT_CHECK_OPTIONAL_VARIABLES", "value": "DATA:PASSWORD:*"} in container["env"]
    assert volumes["vault"] == {"name": "vault", "emptyDir": {}}
    assert not {"serviceAccountName", "priorityClassName"} & pod.keys()
    assert "optional" not in str(release.pod)


def test_a_certificate_has_internal_names_only_for_an_issuer_that_may_sign_them():
    def names(**manager):
        tls = {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "issuer"}, **manager}}
        return Release({"tls": tls}).find("Certificate")["spec"]["dnsNames"]

    internal, public = ["mq-corqtt", "mq-corqtt.iot.svc", "mq-corqtt.iot.svc.cluster.local"], ["mqtt.example.org"]
    assert names() == internal
    assert names(dnsNames=public) == public
    assert names(dnsNames=public, serviceNames=True) == internal + public


def test_the_pod_has_its_token_if_its_settings_need_it():
    def has_token(values):
        return Release(values).pod["automountServiceAccountToken"]

    manual = (ROOT / "docs/auth-sources.md").read_text().split("### Kubernetes service accounts")[1]
    values = {"secret": {"create": True, "data": {"jwt.yml": manual.split("```yaml")[1].split("```")[0]}}}
    assert has_token(values) is True
    assert has_token(values | {"serviceAccount": {"automount": False}}) is False
    assert has_token({"serviceAccount": {"automount": True}}) is True
    assert has_token({}) is False


@pytest.mark.parametrize("values", [{"check": {"enabled": False}}, {"image": {"tag": "0.5.0"}}], ids=str)
def test_the_check_is_left_out(values):
    assert "Job" not in {each["kind"] for each in Release(values).objects}


def test_the_notes_name_what_has_no_effect():
    def notes(values):
        done = helm("install mq", values, "--dry-run=client")
        assert done.returncode == 0, done.stderr
        return done.stdout.partition("\nNOTES:")[2]

    values = {"service": {"type": "NodePort"}, "persistence": {"existingClaim": "old"}, "tls": {"existingSecret": "tls"}}
    found = notes(values | {"config": {"mqtt": {"listeners": [{"kind": "tcp", "address": ":1884"}]}}})
    for named in ("service.type:", "persistence.existingClaim:", "tls.existingSecret:", "replicaCount:", "listener :1884"):
        assert named in found
    assert "without effect" not in notes(EVERYTHING)
