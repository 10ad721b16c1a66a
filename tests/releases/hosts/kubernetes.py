# SPDX-License-Identifier: Apache-2.0
"""Kubernetes with one node and a real kubelet in a box, and an operator who works in one of its namespaces."""

import contextlib
import itertools
import json
import os
from pathlib import Path

from releases.hosts.box import ENV, Box
from releases.hosts.docker import build_image

NODE = "10.77.0.1"
CHART = "configs/helm/corqtt"
VOLUMES_PER_NAMESPACE = 8
BUSYBOX = """
mkdir -p /srv/busybox/bin; cd /srv/busybox
cp /usr/bin/busybox bin/
for name in cat sleep wget; do ln -s busybox bin/$name; done
tar -c . | docker import --change 'ENV PATH=/bin' - busybox:1.37
tar -c . | docker import --change 'ENTRYPOINT ["/bin/sleep", "999999"]' - pause:1
"""
STORAGE_CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "kubernetes.io/no-provisioner",
    "volumeBindingMode": "WaitForFirstConsumer",
    "allowVolumeExpansion": True,
}
_volumes = itertools.count()


@contextlib.contextmanager
def kubernetes(folder, current, previous):
    """Yields the box. Its node has the images of both releases, and its PATH has the current `corqtt`."""
    read_only = {"/opt/tools": os.environ["CORQTT_TEST_KUBERNETES"], "/opt/node": Path(__file__).with_name("node")}
    with Box(folder, read_only, env={"PATH": f"{ENV['PATH']}:/opt/tools/k8s/bin:/opt/tools/dns/bin"}) as box:
        for release in (current, previous):
            build_image(box, release)
        box.run(BUSYBOX)
        box.run(f"docker cp $(docker create {current.image}):/usr/bin/corqtt /usr/local/bin/")
        box.run(f"docker save --output /srv/images.tar {current.image} {previous.image} busybox:1.37 pause:1")
        # Docker's firewall rules would drop what the pods send each other.
        box.run("systemctl disable --now docker.socket docker containerd")
        box.reboot()
        box.run("/opt/node/start.sh")
        box.run("ctr --address /run/pods/containerd.sock --namespace k8s.io images import /srv/images.tar")
        box.run("kubectl create --filename -", json.dumps(STORAGE_CLASS))
        box.wait_until("kubectl wait node/box --for=condition=Ready")
        yield box


def volume(path):
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": Path(path).name},
        "spec": {
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        },
    }


class Operator(contextlib.ExitStack):
    """Has a new namespace that enforces the restricted Pod Security Standard, and a new folder with the chart of `release`.

    The Helm release is named `mq`, as in the manual.
    """

    def __init__(self, box, namespace, release):
        super().__init__()
        self.box, self.folder = box, f"/srv/operators/{namespace}"
        paths = [f"/srv/volumes/volume-{next(_volumes)}" for _ in range(VOLUMES_PER_NAMESPACE)]
        box.run(f"mkdir -p {self.folder} {' '.join(paths)}; cp -r {release.clone}/configs {self.folder}")
        self.run("kubectl create --filename -", "".join(json.dumps(volume(path)) for path in paths))
        self.run(f"kubectl create namespace {namespace}; kubectl config set-context --current --namespace={namespace}")
        self.callback(self.run, f"kubectl delete namespace {namespace} --wait=false")
        self.callback(self.run, "kubectl delete deployments,statefulsets,jobs --all; kubectl delete pods --all --grace-period=1")
        self.run(f"kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted")
        self.terminal = box.terminal(self.folder)

    def run(self, script, stdin=""):
        return self.box.run(f"cd {self.folder}; {script}", stdin)

    def attempt(self, script):
        return self.box.attempt(f"cd {self.folder}; {script}")

    def write(self, name, text):
        self.box.path(f"{self.folder}/{name}").write_text(text)

    def get(self, what):
        return json.loads(self.run(f"kubectl get {what} --output json"))

    def install(self, flags, chart=CHART):
        self.run(f"helm install mq {chart} {flags} --wait")

    def upgrade(self, flags):
        self.run(f"helm upgrade mq {CHART} --reuse-values {flags} --wait")

    def refusal(self, command):
        """What a command prints that must fail, and must change nothing of the release."""
        before = self.state()
        done = self.attempt(command)
        assert done.returncode != 0, f"not refused: {command}\n{done.stdout}"
        assert self.state() == before
        return done.stdout + done.stderr

    def refused_upgrade(self, flags):
        return self.refusal(f"helm upgrade mq {CHART} --reuse-values {flags}")

    def state(self):
        """The brokers' pods, and the release's objects without those of the check."""
        selector = "app.kubernetes.io/instance=mq,app.kubernetes.io/component!=check"
        objects = self.get(f"deployments,statefulsets,services,configmaps,secrets --selector {selector}")
        return self.pods(), [(each["metadata"]["uid"], each.get("spec"), each.get("data")) for each in objects["items"]]

    def pods(self):
        """The id and the number of restarts of each broker's pod, by name."""
        pods = self.get("pods --selector app.kubernetes.io/name=corqtt")["items"]
        return {pod["metadata"]["name"]: (pod["metadata"]["uid"], restarts(pod)) for pod in pods}

    def address(self, port=1883, service="mq-corqtt"):
        return self.get(f"service/{service}")["spec"]["clusterIP"], port

    def await_pods(self, count):
        """Exactly so many pods exist and are ready. None of them has crashed."""
        self.run("kubectl rollout status statefulset/mq-corqtt")
        self.box.wait_until(f"test $(kubectl get pods --selector app.kubernetes.io/name=corqtt --output name | wc -l) = {count}")
        self.run("kubectl wait pods --selector app.kubernetes.io/name=corqtt --for=condition=Ready --timeout=4m")
        assert [crashes for _, crashes in self.pods().values()] == [0] * count

    def report(self):
        return self.attempt("""
            set +e; helm history mq; kubectl get pods,pvc,services; kubectl get events --field-selector type=Warning | tail -n 30
            kubectl logs --selector app.kubernetes.io/instance=mq --prefix --tail=30
        """).stdout


def restarts(pod):
    return sum(container["restartCount"] for container in pod["status"].get("containerStatuses", []))
