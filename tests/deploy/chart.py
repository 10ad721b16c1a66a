# SPDX-License-Identifier: Apache-2.0
"""Renders the Helm chart, and starts its pods as a kubelet would."""

import base64
import re
import subprocess

import yaml

from harness.broker import ROOT

CHART = ROOT / "configs/helm/corqtt"
NAMESPACE = "iot"


def helm(command, values, *flags):
    words = ["helm", *command.split(), CHART, f"--namespace={NAMESPACE}", "--values=-", *flags]
    return subprocess.run(words, input=yaml.safe_dump(values), capture_output=True, text=True, check=False)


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

    def start(self, site, ordinal=0, *, place=None, claim=None):
        """`place` gives the pod another address, and `claim` another volume than its own."""
        place = ordinal if place is None else place
        name = f"{self.workload['metadata']['name']}-{ordinal}"
        fields = {"metadata.name": name, "status.podIP": site.network.host(place)}
        env = {each["name"]: fields[each["valueFrom"]["fieldRef"]["fieldPath"]] for each in self.container.get("env", [])}
        volumes = {"data": site.volume(claim or f"data-{ordinal}")}
        for volume in self.pod["volumes"]:
            if volume["name"] not in volumes:
                folder = volumes[volume["name"]] = site.volume(f"{volume['name']}-{len(site.containers)}")
                for file, text in self.files(volume).items():
                    (folder / file).write_text(text)
        service = self.workload["spec"].get("serviceName")
        return site.start(
            place,
            hostname=name,
            names=[f"{name}.{service}.{NAMESPACE}.svc.cluster.local"] if service else [],
            mounts={mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]},
            arguments=[re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], word) for word in self.container["args"]],
            env=env,
        )
