# SPDX-License-Identifier: Apache-2.0
"""WebSocket behind a reverse proxy: `X-Forwarded-For` is believed from the addresses in `forwarded-from` only."""

import contextlib
import types

import pytest
import yaml

from harness import V5, unique
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.login import first_login
from harness.servers.service import Service
from harness.transport import LOOPBACK, Endpoint, listener, proxy_v1, proxy_v2
from harness.waiting import until
from harness.websocket import Refused, WebSocket
from harness.wire import CONNACK, Wire, connect
from protocol.transports.proxies import nginx, nginx_with

PROXIES = ["127.0.0.1", "10.0.0.0/8", "fd00::/8"]


def behind_proxies(transport="ws", **keys):
    return transport, {**listener(transport), "forwarded-from": PROXIES, **keys}


@pytest.fixture(scope="module")
def broker():
    """Its listeners: ws and wss behind proxies, ws behind a load balancer too, and ws that trusts nobody."""
    balanced = behind_proxies(**{"proxy-protocol-from": ["127.0.0.0/8"]})
    spawned = SpawnedBroker(listeners=[behind_proxies(), behind_proxies("wss"), balanced, ("ws", listener("ws"))], shards=2)
    yield spawned
    spawned.stop()


def upgrade(endpoint, *lines, source=LOOPBACK, preface=b""):
    """A WebSocket whose request has one `X-Forwarded-For` header for each of `lines`."""
    made = endpoint.connect((source, 0))
    made.sendall(preface)
    if endpoint.is_encrypted:
        made = endpoint.context().wrap_socket(made, server_hostname=endpoint.host)
    headers = "".join(f"X-Forwarded-For: {line}\r\n" for line in lines).encode()
    try:
        return Wire(None, V5, WebSocket(made, endpoint.url_host, pieces=lambda whole: [whole[:-2] + headers + b"\r\n"]))
    except BaseException:
        made.close()
        raise


def logged_remote(broker, client):
    client_id = unique("r")
    with contextlib.closing(client):
        client.connect(client_id)
    return broker.await_line("client connected", f"client={client_id} ").split("remote=")[1].split()[0]


FORWARDED = {
    "one address": (["192.0.2.7"], "192.0.2.7:0"),
    "with a port": (["192.0.2.7:4711"], "192.0.2.7:4711"),
    "ipv6": (["2001:db8::7"], "[2001:db8::7]:0"),
    "ipv6 in brackets": (["[2001:db8::7]"], "[2001:db8::7]:0"),
    "ipv6 with a port": (["[2001:db8::7]:4711"], "[2001:db8::7]:4711"),
    "ipv4 as ipv6": (["::ffff:192.0.2.7, ::ffff:10.1.1.1"], "192.0.2.7:0"),
    "what the client wrote": (["10.9.9.9, 198.51.100.1,192.0.2.7"], "192.0.2.7:0"),
    "further proxies": (["192.0.2.7, fd00::1,\t10.1.1.1"], "192.0.2.7:0"),
    "several lines": (["198.51.100.1", "192.0.2.7, 10.1.1.1", "10.2.2.2"], "192.0.2.7:0"),
    "withheld further left": (["unknown, 192.0.2.7"], "192.0.2.7:0"),
    "only proxies": (["10.1.1.1, 10.2.2.2"], "10.1.1.1:0"),
}


@pytest.mark.parametrize(("lines", "remote"), FORWARDED.values(), ids=FORWARDED)
@pytest.mark.parametrize("place", [0, 1], ids=["ws", "wss"])
def test_the_rightmost_address_that_is_no_proxy_counts(broker, place, lines, remote):
    assert logged_remote(broker, upgrade(broker.endpoints[place], *lines)) == remote


@pytest.mark.parametrize(
    "line",
    ["", "unknown", "example.org", "192.0.2.7,", "192.0.2.7 192.0.2.8", "192.0.2.7:70000", "192.0.2.07", "x, 192.0.2.7"],
)
def test_a_malformed_header_is_refused(broker, line):
    with pytest.raises(Refused) as refused:
        upgrade(broker.endpoint, line)
    assert (refused.value.status, b"X-Forwarded-For" in refused.value.body) == (400, True)


@pytest.mark.parametrize(
    ("place", "source", "lines"),
    [(0, LOOPBACK, []), (0, "127.0.0.2", ["192.0.2.7"]), (0, "127.0.0.2", ["nonsense"]), (3, LOOPBACK, ["192.0.2.7"])],
    ids=["a proxy without the header", "another peer", "another peer's nonsense", "a listener without proxies"],
)
def test_otherwise_the_peer_is_the_client(broker, place, source, lines):
    client = upgrade(broker.endpoints[place], *lines, source=source)
    port = client.socket.below.getsockname()[1]
    assert logged_remote(broker, client) == f"{source}:{port}"


@pytest.mark.parametrize(
    ("source", "preface", "remote"),
    [
        ("127.0.0.2", proxy_v1(("10.1.1.1", 4711), (LOOPBACK, 80)), "192.0.2.7:0"),
        (LOOPBACK, proxy_v2(("198.51.100.1", 4711), (LOOPBACK, 80)), "198.51.100.1:4711"),
        (LOOPBACK, proxy_v2(), "192.0.2.7:0"),
    ],
    ids=["a proxy", "a client", "the load balancer itself"],
)
def test_the_peer_is_whom_a_proxy_header_names(broker, source, preface, remote):
    assert logged_remote(broker, upgrade(broker.endpoints[2], "192.0.2.7", source=source, preface=preface)) == remote


def test_the_flag_is_for_the_plain_listener_whose_peers_come_as_ipv6(spawn):
    arguments = ["--tcp=off", "--auth-way=anonymous", f"--forwarded-from={LOOPBACK},10.0.0.0/8"]
    broker = spawn(listeners=[], flags={"ws": ":0"}, arguments=arguments)
    assert logged_remote(broker, upgrade(Endpoint("ws", LOOPBACK, broker.port), "192.0.2.7")) == "192.0.2.7:0"


def test_behind_nginx_with_only_proxy_pass_the_api_needs_a_login(spawn, tmp_path):
    broker = spawn(trusts_loopback=False, env={"XDG_CONFIG_HOME": str(tmp_path)})
    with nginx_with(tmp_path, f"location / {{ proxy_pass http://{LOOPBACK}:{broker.http[1]}; }}") as port:
        stranger = Api(types.SimpleNamespace(http=(LOOPBACK, port)))
        stranger.get("/healthz")
        stranger.request("GET", "/api/v1/mqtt/retained").expect(401)
        stranger.request("POST", "/api/v1/mqtt/message", {"topic_name": "door", "payload": "open"}).expect(401)


def test_behind_nginx_each_client_has_its_own_limit_of_connections(spawn, tmp_path):
    broker = spawn(conf="mqtt: {limits: {connections-per-ip: 1}}", listeners=[behind_proxies()], shards=2)
    with nginx(tmp_path, broker) as front, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(upgrade(front, source=f"127.0.0.{n}"))) for n in (2, 3, 4)]
        for client in clients:
            client.connect()
        with contextlib.closing(upgrade(front, "192.0.2.7", source="127.0.0.2")) as second:
            second.send(connect(V5, unique("r")))
            second.expect_closed()
        broker.await_line("connections-per-ip", "last=127.0.0.2:0")
        clients[0].close()
        # the log line comes before the connection is released
        until(lambda: broker.metric("corqtt_connections"), lambda count: count == 2, "two connections are left")
        assert logged_remote(broker, upgrade(front, source="127.0.0.2")) == "127.0.0.2:0"


def test_behind_nginx_the_list_the_auth_service_and_the_api_see_the_client(spawn, tmp_path):
    with contextlib.closing(Service()) as service:
        service.passwords["ann"] = "secret"
        source = {"auth-mode": 1, "method": "post", "auth-url": service.url("/auth"), "extra-fields": True}
        (tmp_path / "http.yml").write_text(yaml.safe_dump(source))
        (tmp_path / "list.yml").write_text('auth: [{remote: "127.0.0.3:*", allow: false}]')
        auth = {"way": 1, "datasource": "http", "conf-path": f"{tmp_path}/http.yml", "blacklist-path": f"{tmp_path}/list.yml"}
        broker = spawn(conf=yaml.safe_dump({"auth": auth}), listeners=[behind_proxies()])
        with nginx(tmp_path, broker) as front:
            with contextlib.closing(upgrade(front, "127.0.0.2", source="127.0.0.3")) as barred:
                barred.send(connect(V5, "barred", username="ann", password=b"secret"))
                assert barred.expect(CONNACK).reason >= 0x80
            with contextlib.closing(upgrade(front, source="127.0.0.2")) as client:
                client.connect("welcome", username="ann", password=b"secret")
                assert [request.fields["ip"] for request in service.requests] == ["127.0.0.2"]
                assert "127.0.0.2:0" in first_login(broker).get("/api/v1/mqtt/clients/welcome").values()
