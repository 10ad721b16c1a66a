# SPDX-License-Identifier: Apache-2.0
"""Renders the Helm chart, and starts its pods as a kubelet would."""

import base64
import re
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import yaml

from harness import DEADLINE
from harness.broker import ROOT

CHART = ROOT / "configs/helm/corqtt"
NAMESPACE = "iot"


def helm(command, values, *flags):
    words = ["helm", *command.split(), CHART, f"--namespace={NAMESPACE}", "--values=-", *flags]
    return subprocess.run(words, input=yaml.safe_dump(values), capture_output=True, text=True, check=False)


def project(folder, files):
    """Writes a ConfigMap or Secret as a kubelet does: each file is a link through `..data`, which one rename switches."""
    version, data = Path(tempfile.mkdtemp(prefix="..", dir=folder)), folder / "..data"
    version.chmod(0o755)
    for name, text in files.items():
        (version / name).write_text(text)
    former = data.resolve() if data.exists() else None
    (folder / "..data_tmp").symlink_to(version.name)
    (folder / "..data_tmp").rename(data)
    before = {file.name for file in former.iterdir()} if former else set()
    for name in files.keys() - before:
        (folder / name).symlink_to(f"..data/{name}")
    for name in before - files.keys():
        (folder / name).unlink()
    if former:
        shutil.rmtree(former)


class Release:
    def __init__(self, values, *flags):
        done = helm("template mq", values, *flags)
        assert done.returncode == 0, done.stderr
        self.objects = [each for each in yaml.safe_load_all(done.stdout) if each]
        (self.workload,) = (each for each in self.objects if each["kind"] in ("Deployment", "StatefulSet"))
        self.pod = self.workload["spec"]["template"]["spec"]
        (self.container,) = self.pod["containers"]

    def find(self, kind, name="mq-corqtt"):
        return next(each for each in self.objects if (each["kind"], each["metadata"]["name"]) == (kind, name))

    def files(self, volume):
        if "configMap" in volume:
            return self.find("ConfigMap", volume["configMap"]["name"])["data"]
        data = self.find("Secret", volume["secret"]["secretName"])["data"]
        return {name: base64.b64decode(value).decode() for name, value in data.items()}

    def start(self, site, ordinal=0, *, place=None, claim=None, zone=""):
        """`place` gives the pod another address, and `claim` another volume than its own."""
        place = ordinal if place is None else place
        name = f"{self.workload['metadata']['name']}-{ordinal}"
        fields = {"metadata.name": name, "status.podIP": site.network.host(place)}
        fields["metadata.labels['topology.kubernetes.io/zone']"] = zone
        env = {each["name"]: fields[each["valueFrom"]["fieldRef"]["fieldPath"]] for each in self.container.get("env", [])}
        volumes = {"data": site.volume(claim or f"data-{ordinal}")}
        for volume in self.pod["volumes"]:
            if volume["name"] not in volumes:
                volumes[volume["name"]] = site.volume(f"{volume['name']}-{len(site.containers)}")
                project(volumes[volume["name"]], self.files(volume))
        service = self.workload["spec"].get("serviceName")
        pod = site.start(
            place,
            hostname=name,
            names=[f"{name}.{service}.{NAMESPACE}.svc.cluster.local"] if service else [],
            mounts={mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]},
            arguments=[re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], word) for word in self.container["args"]],
            env=env,
        )
        pod.volumes = volumes
        return pod

    def refresh(self, pod):
        """Gives a running pod this release's files, as a kubelet does some time after an upgrade."""
        assert not any("subPath" in mount for mount in self.container["volumeMounts"]), "a kubelet would not update it"
        for volume in self.pod["volumes"]:
            if volume["name"] != "data":
                project(pod.volumes[volume["name"]], self.files(volume))


def terminate(pods):
    """Deletes pods at once. Each has to exit by itself, within the default grace period."""
    for pod in pods:
        pod.process.send_signal(signal.SIGTERM)
    assert [pod.process.wait(max(45, DEADLINE)) for pod in pods] == [0] * len(pods)
