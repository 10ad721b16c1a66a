# SPDX-License-Identifier: Apache-2.0
"""Machines for containers, and MQTT clients on another machine."""

import os
import signal
import subprocess

import pytest

from harness import DEADLINE
from harness.containers import Container
from harness.namespaces import Namespaces

PLACES = 6


class ContainerNetwork:
    """A network with a name service. Clients have the last place."""

    def __init__(self, folder):
        self.folder, self.network = folder, Namespaces(PLACES)
        self.containers, self._addresses = [], {}
        self._hosts = folder / "hosts"
        self._hosts.touch()
        (folder / "nsswitch.conf").write_text("hosts: files\n")

    def volume(self, name):
        (self.folder / name).mkdir(exist_ok=True)
        return self.folder / name

    def start(self, place, *, hostname, mounts, names=(), **settings):
        """Its names resolve from now on."""
        self._addresses |= dict.fromkeys(names, self.network.host(place))
        self._hosts.write_text("".join(f"{address} {name}\n" for name, address in self._addresses.items()))
        mounts = {"/etc/hosts": self._hosts, "/etc/nsswitch.conf": self.folder / "nsswitch.conf", **mounts}
        folder = self.folder / f"container-{len(self.containers)}"
        self.containers.append(Container(folder, self.network, place, hostname=hostname, mounts=mounts, **settings))
        return self.containers[-1]

    def client(self, program, container, *words):
        command = [*self.network.prefix(PLACES - 1), program, "-h", self.network.host(container.place), "-q", "1", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=DEADLINE * 2)

    def publish(self, container, topic, *login):
        """Retained, with the topic as its payload. Whether the broker took it."""
        return self.client("mosquitto_pub", container, "-r", "-t", topic, "-m", topic, *login).returncode == 0

    def receives(self, container, topic, *login):
        return self.client("mosquitto_sub", container, "-C", "1", "-t", topic, *login).stdout == f"{topic}\n"


@pytest.fixture
def site(tmp_path):
    if os.geteuid() != 0 or subprocess.call(["unshare", "--net", "--mount", "true"], stderr=subprocess.DEVNULL):
        pytest.skip("containers need root and namespaces")
    umask = os.umask(0o022)
    found = ContainerNetwork(tmp_path)
    yield found
    for container in found.containers:
        container.stop(signal.SIGKILL)
        # pytest shows it if the test has failed
        print(container.log[-6000:])
    found.network.close()
    os.umask(umask)
