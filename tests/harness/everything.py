# SPDX-License-Identifier: Apache-2.0
"""A node that has every part, and so every metric and route."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import yaml

from .bridges.brokers import bridge, rule
from .broker import Broker
from .cluster import Cluster
from .login import bearer, dashboard_command
from .ports import free_ports
from .transport import listener


@contextlib.contextmanager
def node_with_everything(directory: Path) -> Iterator[tuple[Broker, dict[str, str]]]:
    """A node with a peer and with each feature that has metrics, and a token for each role."""
    tokens = {role: dashboard_command("token", directory / "tokens", role, f"--role={role}") for role in ("admin", "metrics")}
    (directory / "users.yml").write_text("users: {}\n")
    options = {"brokers": [f"127.0.0.1:{free_ports(1)[0]}"], "topic": "t", "async": True}
    (directory / "bridge.yml").write_text(yaml.safe_dump({"kafka-options": options, "buffer": {"disk-bytes": 0}}))
    more = {
        "bridge-way": 1,
        "bridge-path": str(directory / "bridge.yml"),
        "auth": {"way": 1, "datasource": "file", "conf-path": str(directory / "users.yml")},
        "dashboard": {"tokens-file": str(directory / "tokens"), "require-login": True},
        "events": {"webhooks": [{"name": "backend", "url": f"http://127.0.0.1:{free_ports(1)[0]}"}]},
    }
    mqtt = {"bridges": [bridge(free_ports(1)[0], rule("a"))], "shared": {"declared": [{"group": "g", "filter": "jobs"}]}}
    cluster = Cluster(2, directory=directory, at_once=True, mqtt=mqtt, more=more, listeners=[("tls", listener("tls"))])
    try:
        cluster.await_ready()
        node = cluster.nodes[0]
        bearer(node, tokens["admin"]).request("PUT", "/api/v1/tenants/acme", {"quotas": {"connections": 1}}).expect(200)
        yield node, tokens
    finally:
        cluster.kill()
