# SPDX-License-Identifier: Apache-2.0
"""What containers say about their cluster."""

import types

from harness.cluster import get
from harness.login import PASSWORD, log_in

LOCAL = types.SimpleNamespace(http=("127.0.0.1", 8080))


def ask(container, path, method="GET", headers=None):
    """From the container's own loopback, where reading needs no login."""
    with container.network.inside(container.place):
        try:
            return get(LOCAL, path, method=method, headers=headers)
        except ConnectionError:
            return None, None


def log_in_as_admin(pods):
    """Replaces the first password, which one of the pods has. Returns the headers of a login."""

    def found():
        return [(pod, file) for pod in pods for file in pod.volumes["data"].glob("**/initial-password")]

    pods[0].until(found, "a pod has the first password")
    ((pod, file),) = found()
    initial = file.read_text().strip()
    with pod.network.inside(pod.place):
        log_in(LOCAL, "admin", initial).post("/dashboard/profile/password", {"old_password": initial, "new_password": PASSWORD})
        return log_in(LOCAL).headers


def voters(container):
    """The Raft ids of the live voters by name, or nothing while the node is not ready."""
    if ask(container, "/readyz")[0] != 200:
        return {}
    members = ask(container, "/cluster/ms")[1]
    return {each["name"]: each["id"] for each in members if each["state"] == "alive" and each["raft"] != "learner"}


def members(container):
    """The Raft ids of all members by name, dead ones too, or nothing while the node is not ready."""
    if ask(container, "/readyz")[0] != 200:
        return {}
    return {each["name"]: each["id"] for each in ask(container, "/cluster/ms")[1]}


def await_one_cluster(containers):
    """Returns the Raft ids by name, on which all agree."""
    views = []

    def agree():
        assert all(each.process.poll() is None for each in containers), "a node has ended"
        views[:] = map(voters, containers)
        return all(len(view) == len(containers) and view == views[0] for view in views)

    for container in containers:
        container.await_log("server started")
    containers[0].until(agree, "all nodes vote in one cluster")
    return views[0]


def foundings(site):
    return sum(container.log.count("cluster founded") for container in site.containers)
