# SPDX-License-Identifier: Apache-2.0
"""An address is no login: what a caller on loopback gets by default, and the token through which `corqtt ctl` gets more."""

import contextlib
import http.server
import json
import re
import socket
import stat
import threading

import pytest

from harness import V5
from harness.backup import url
from harness.cluster import Cluster
from harness.command_line import check
from harness.ctl import Ctl
from harness.http import MQTT, Api
from harness.login import bearer
from harness.ports import free_ports
from harness.transport import LOOPBACK, listener
from harness.wire import Wire

RETAINED, MESSAGE = f"{MQTT}/retained", {"topic_name": "greetings/world", "payload": "hello", "qos": 1, "retain": True}
PUBLIC = {"/healthz", "/readyz", "/dashboard/login", "/dashboard/logout"}
OBSERVED = {"/metrics", "/mqtt/stats", "/cluster/conf", "/cluster/ms", f"{MQTT}/config", "/api/v1/node/config"}
OBSERVED |= {f"/api/v1/{scope}/stat/{name}" for scope in ("mqtt", "cluster") for name in ("online", "overall")}
OBSERVED |= {"/api/v1/cluster/nodes", "/api/v1/cluster/held"}


def defaults(home):
    return {"trusts_loopback": False, "env": {"XDG_CONFIG_HOME": str(home / ".config")}}


def tokens(home):
    return {file.name: file for file in (home / ".config/corqtt/local").glob("*")}


def token_of(home, broker):
    return tokens(home)[f"{LOOPBACK}:{broker.http[1]}"].read_text().strip()


def admitted(api, routes):
    return {route for route in routes if api.request(route[0], re.sub(r"\{\w+\}", "x", route[1])).status != 401}


def test_loopback_only_observes_and_the_token_gives_what_a_written_false_gives(spawn, tmp_path):
    broker, trusting = spawn(**defaults(tmp_path)), spawn(conf="dashboard: {require-login: false}", **defaults(tmp_path))
    paths = Api(trusting).get("/openapi.json")["paths"]
    routes = [(method.upper(), path) for path, item in paths.items() for method in item if path not in PUBLIC]
    assert admitted(Api(broker), routes) == {("GET", path) for path in OBSERVED}

    with_token = admitted(bearer(broker, token_of(tmp_path, broker)), routes)
    assert with_token == admitted(Api(trusting), routes)
    assert {("GET", RETAINED), ("POST", f"{MQTT}/message")} < with_token and ("GET", "/api/v1/backup") not in with_token
    assert len(tokens(tmp_path)) == 1


def test_what_loopback_gets_has_no_message_and_no_clients_name(spawn, tmp_path):
    broker = spawn(**defaults(tmp_path))
    with contextlib.closing(Wire(broker, V5)) as client:
        client.connect("private-id", username="private-user")
        client.subscribe("private/filter")
        client.publish("private/topic", b"private payload", qos=1, retain=True)
        assert [path for path in OBSERVED if b"private" in Api(broker).request("GET", path).body] == []


def test_the_token_is_private_holds_only_on_loopback_and_goes_with_its_broker(spawn, tmp_path):
    broker = spawn(**defaults(tmp_path))
    [file] = tokens(tmp_path).values()
    assert [stat.S_IMODE(path.stat().st_mode) for path in (file, file.parent)] == [0o600, 0o700]
    token = token_of(tmp_path, broker)
    bearer(broker, token).request("GET", RETAINED, headers={"X-Forwarded-For": "192.0.2.7"}).expect(401)
    bearer(broker, token[::-1]).request("GET", RETAINED).expect(401)
    broker.stop()
    assert tokens(tmp_path) == {} and token not in "".join(broker.lines)


def test_ctl_needs_no_login_only_with_the_brokers_home(spawn, tmp_path):
    broker = spawn(**defaults(tmp_path))
    bearer(broker, token_of(tmp_path, broker)).post(f"{MQTT}/message", MESSAGE)
    for host in (LOOPBACK, "localhost"):
        assert "hello" in Ctl(tmp_path, f"--url=http://{host}:{broker.http[1]}").run("retained").stdout
    assert "corqtt ctl login" in Ctl(tmp_path / "another user", url(broker)).run("retained", status=4).stderr


@pytest.mark.parametrize(
    "settings",
    [
        {"conf": "dashboard: {require-login: true}"},
        {"listeners": [("tcp", listener("tcp") | {"address": "0.0.0.0:0", "auth": "anonymous"})]},
    ],
    ids=["require-login", "MQTT on all interfaces"],
)
def test_there_is_no_token_where_loopback_may_change_nothing_even_after_a_crash(spawn, tmp_path, settings):
    address = f"{LOOPBACK}:{free_ports(1)[0]}"
    crashed = spawn(http=address, **defaults(tmp_path))
    old = token_of(tmp_path, crashed)
    crashed.kill()
    broker = spawn(http=address, **settings, **defaults(tmp_path))
    assert tokens(tmp_path) == {}
    bearer(broker, old).request("GET", RETAINED).expect(401)


def test_a_broker_that_cannot_write_its_token_says_so_and_stays_closed(spawn, tmp_path):
    (tmp_path / ".config").touch()
    broker = spawn(**defaults(tmp_path))
    broker.await_line("corqtt ctl needs a login", str(tmp_path / ".config"), "XDG_CONFIG_HOME")
    Api(broker).request("GET", RETAINED).expect(401)


@contextlib.contextmanager
def bystander(family, host, port):
    """Another program's HTTP server. Yields its port, and the Authorization headers that it has got."""
    seen = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            seen.append(self.headers["Authorization"])
            self.send_error(401)

    class Server(http.server.HTTPServer):
        address_family = family

    with Server((host, port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port, seen
        finally:
            server.shutdown()


def test_ctl_sends_the_token_to_no_other_port_or_address(spawn, tmp_path):
    broker = spawn(**defaults(tmp_path))
    for host, wanted in ((LOOPBACK, 0), ("127.0.0.2", broker.http[1])):
        with bystander(socket.AF_INET, host, wanted) as (port, seen):
            Ctl(tmp_path, f"--url=http://{host}:{port}").run("retained", status=4)
            assert set(seen) == {None}


@pytest.mark.parametrize(("own", "family", "other"), [(LOOPBACK, socket.AF_INET6, "::1"), ("[::1]", socket.AF_INET, LOOPBACK)])
def test_localhost_means_the_address_of_the_token(spawn, tmp_path, own, family, other):
    with bystander(family, other, free_ports(1)[0]) as (port, seen):
        spawn(http=f"{own}:{port}", **defaults(tmp_path))
        Ctl(tmp_path, f"--url=http://localhost:{port}").run("retained")
        assert seen == []


@pytest.mark.parametrize(
    ("dashboard", "is_named"),
    [("{}", True), ("{require-login: false}", False), ("{require-login: true}", False), ("{trust-loopback: false}", False)],
)
def test_the_check_says_what_to_write_for_local_scripts(tmp_path, dashboard, is_named):
    (tmp_path / "c.yml").write_text(f"dashboard: {dashboard}")
    status, report = check(tmp_path, "--conf=c.yml")
    assert (status, "write dashboard.require-login: false" in report) == (0, is_named), report
    assert "write dashboard.require-login" not in check(tmp_path, "--conf=c.yml", "--http=off")[1]


@pytest.mark.parametrize(("conf", "status"), [(None, 401), ("dashboard: {require-login: false}", 200)])
def test_a_copy_of_the_shown_settings_gives_loopback_the_same(spawn, tmp_path, conf, status):
    shown = Api(spawn(conf=conf, **defaults(tmp_path))).get(f"{MQTT}/config")
    assert shown["dashboard"]["require-login"] is False
    copy = Api(spawn(conf=json.dumps(shown), **defaults(tmp_path)))
    assert copy.get(f"{MQTT}/config")["dashboard"] == shown["dashboard"]
    copy.request("GET", RETAINED).expect(status)


@pytest.mark.full
def test_a_live_subscription_with_the_token_outlasts_the_check_of_logins(spawn, tmp_path):
    broker = spawn(conf="mqtt: {options: {sys-topic-resend-interval: 1}}", **defaults(tmp_path))
    api = bearer(broker, token_of(tmp_path, broker))
    with contextlib.closing(api.connect()) as connection:
        connection.request("GET", f"{MQTT}/subscribe?filter=$SYS/broker/uptime", headers=api.headers)
        seconds = (line for line in connection.getresponse() if b"$SYS/broker/uptime" in line)
        # logins are checked again after ten seconds
        assert len(list(zip(range(13), seconds, strict=False))) == 13


@pytest.mark.full
def test_each_node_of_a_cluster_has_its_own_token(tmp_path):
    cluster = Cluster(3, directory=tmp_path, at_once=True, level="info", **defaults(tmp_path))
    try:
        cluster.await_ready()
        with contextlib.closing(Wire(cluster.nodes[2], V5)) as client:
            client.connect("sensor")
            for node in cluster.nodes:
                assert "sensor" in Ctl(tmp_path, url(node)).run("clients").stdout
                Api(node).request("GET", "/api/v1/cluster/clients").expect(401)
        bearer(cluster.nodes[1], token_of(tmp_path, cluster.nodes[0])).request("GET", RETAINED).expect(401)
    finally:
        cluster.kill()
