# SPDX-License-Identifier: Apache-2.0
"""What operators do with tenants, through the API and `ctl`."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, Deadline
from harness.backup import Operator, url
from harness.ctl import Ctl
from harness.http import Api
from harness.login import bearer
from harness.sessions import leave
from harness.tenants import ADMINISTRATIVE_ACTION, NOT_AUTHORIZED, TENANTS, await_usage, put, received
from harness.wire import persistent, will_of


def test_a_change_keeps_what_it_does_not_name_and_a_wrong_one_changes_nothing(node):
    api, route = Api(node), "/api/v1/tenants/new"
    assert api.put(route)["state"] == "active"
    api.put(route, {"quotas": {"connections": 5, "sessions": 6}})
    api.put(route, {"state": "suspended", "quotas": {"sessions": None}})
    for body in ({"quota": {}}, {"quotas": {"conections": 1}}, {"quotas": {"sessions": -1}}, {"state": "gone"}, b"[]"):
        api.request("PUT", route, body).expect(400)
    found = api.get(route)
    assert (found["state"], found["quotas"]["connections"], found["quotas"]["sessions"]) == ("suspended", 5, 0)
    for name in ("a%2Fb", "%24x", "a%00", "a" * 65, "%C3%A4"):
        api.request("PUT", f"/api/v1/tenants/{name}").expect(400)
    api.request("DELETE", "/api/v1/tenants/nobody").expect(404)
    api.request("GET", "/api/v1/mqtt/clients", tenant="nobody").expect(404)
    api.request("GET", "/api/v1/mqtt/clients", tenant="").expect(400)
    assert [each["name"] for each in api.get("/api/v1/tenants")["items"]] == ["acme", "bolt", "new"]
    assert (api.get("/api/v1/mqtt/blacklist"), api.get("/api/v1/bans")["total"]) == ([], 0)


@pytest.mark.full
def test_three_nodes_that_create_one_tenant_at_once_lose_no_change(start_cluster):
    nodes, quotas = start_cluster().nodes, ("connections", "sessions", "subscriptions")
    with ThreadPoolExecutor(len(nodes)) as pool:
        for name in (f"new-{number}" for number in range(10)):
            for change in [pool.submit(put, node, name, **{quota: 7}) for node, quota in zip(nodes, quotas, strict=True)]:
                change.result()
            found = put(nodes[0], name)["quotas"]
            assert [found[quota] for quota in quotas] == [7, 7, 7]


@pytest.mark.parametrize("is_cluster", [False, pytest.param(True, marks=pytest.mark.full)])
def test_each_listing_trace_and_publish_can_name_a_tenant(start_node, start_cluster, clients, tmp_path, is_cluster):
    operator = Operator(tmp_path)
    nodes = start_cluster(more=operator.settings).nodes if is_cluster else [start_node(conf=json.dumps(operator.settings))]
    api, scope = bearer(nodes[0], operator.token), "/api/v1/cluster" if is_cluster else "/api/v1/mqtt"
    trace = api.post("/api/v1/traces", {"tenant": "acme", "topic": "in/#"})["id"]
    wires = {}
    for tenant in TENANTS:
        wires[tenant] = wire = clients.connect(nodes[-1], tenant, "c", username=f"of-{tenant}", **persistent(V5))
        wire.subscribe(f"$share/g/in/{tenant}", 1)
        for topic in (f"kept/{tenant}", "$kept"):
            wire.publish(topic, str(tenant).encode(), qos=1, retain=True)

    def items(route, **query):
        found = api.get(route, page=1, **query)
        return found if isinstance(found, list) else found["items"]

    for tenant, wire in wires.items():
        named, topic = {"tenant": tenant} if tenant else {}, f"in/{tenant}"
        for order in ({}, {"sort": "queue"}, {"search": "C"}):
            listed = items(f"{scope}/clients", **named, **order)
            assert [(each["id"], each["username"], each["topic_filters"]) for each in listed] == [
                ("c", f"of-{tenant}", [f"$share/g/{topic}"])
            ]
        assert [each["filter"] for each in items(f"{scope}/subscriptions/page", **named)] == [f"$share/g/{topic}"]
        assert [each["topic"] for each in items(f"{scope}/retained", **named)] == ["$kept", f"kept/{tenant}"]
        assert [each["client_id"] for each in items("/api/v1/topics/subscribers", topic=topic, **named)] == ["c"]
        tree = Api(nodes[-1]).get("/api/v1/mqtt/topics", **named)
        assert [each["name"] for each in tree["children"]] == ["$kept", "in", "kept"]
        assert Api(nodes[-1]).get("/api/v1/mqtt/topics", root="in", **named)["children"][0]["full_path"] == topic
        api.post("/api/v1/mqtt/message", {"topic_name": topic, "payload": "hello", "qos": 1, **named})
        assert wire.expect_message(acknowledge=False).topic == topic
        assert [each["topic"] for each in items("/api/v1/client/queue", id="c", **named)] == [topic]
        api.delete("/api/v1/mqtt/retained/$kept", **named)
    events = api.get(f"/api/v1/traces/{trace}/events")["items"]
    assert {(each["client_id"], each["username"], each["topic"].removeprefix("$share/g/")) for each in events} == {
        ("c", "of-acme", "in/acme")
    }

    api.post("/api/v1/bans", {"kind": "client_id", "value": "c"}, tenant="acme")
    wires.pop("acme").expect_refused(ADMINISTRATIVE_ACTION)
    assert [api.get("/api/v1/bans", **named)["total"] for named in ({}, {"tenant": "acme"}, {"tenant": "bolt"})] == [0, 1, 0]
    assert [each["value"] for each in api.get("/api/v1/client", id="c", tenant="acme")["bans"]] == ["c"]
    assert [each["id"] for each in api.get(f"{scope}/disconnects", tenant="acme")] == ["c"]
    assert api.get(f"{scope}/disconnects") == []
    api.post("/api/v1/client/disconnect", id="c")
    wires[None].expect_refused(ADMINISTRATIVE_ACTION)
    wires["bolt"].expect_alive()
    api.delete("/api/v1/bans", kind="client_id", value="c", tenant="acme")
    clients.connect(nodes[0], "acme", "c", username="of-acme")


def test_a_topic_that_looks_like_a_shared_filter_stays_in_its_tenant(node):
    api = Api(node)
    api.post("/api/v1/mqtt/message", {"topic_name": "$share/g/x", "payload": "x", "retain": True}, tenant="acme")
    assert [each["topic"] for each in api.get("/api/v1/mqtt/retained", tenant="acme")["items"]] == ["$share/g/x"]


def test_a_filter_finds_the_retained_messages_of_one_tenant(node):
    api, scopes = Api(node), {"outside": {}, "acme": {"tenant": "acme"}, "bolt": {"tenant": "bolt"}}
    for name, scope in scopes.items():
        for topic in (f"hall/{name}/alarm", f"$hall/{name}/alarm", f"hall/{name}/other"):
            api.post("/api/v1/mqtt/message", {"topic_name": topic, "payload": "x", "retain": True, "qos": 1}, **scope)
    for name, scope in scopes.items():
        for search, first_level in (("+/+/alarm", "hall"), ("$hall/#", "$hall")):
            found = api.get("/api/v1/mqtt/retained", search=search, **scope)["items"]
            assert [each["topic"] for each in found] == [f"{first_level}/{name}/alarm"]
    assert api.get("/api/v1/mqtt/retained", search="$SYS/#")["items"] == []


def test_a_live_subscription_shows_one_tenant(node, clients):
    connection = Api(node).connect()
    clients.callback(connection.close)
    connection.request("GET", "/api/v1/mqtt/subscribe?filter=%23&tenant=bolt")
    lines = connection.getresponse()
    for tenant in TENANTS:
        clients.connect(node, tenant, "c").publish("t", str(tenant).encode(), qos=1)
    message = json.loads(next(line for line in lines if line.startswith(b"data:"))[5:])
    assert (message["topic"], message["payload"], message["client_id"]) == ("t", "bolt", "c")


def test_a_suspended_tenant_keeps_its_data_and_a_deleted_one_leaves_nothing(node, clients):
    api = Api(node)

    def populate():
        for number in range(40):
            wire = clients.connect(node, "acme", f"c{number}", will=will_of(V5, "will", b"x"), will_retain=True, **persistent(V5))
            wire.subscribe("t", 1)
            wire.publish(f"kept/{number}", b"x", qos=1, retain=True)
        return wire

    wire, other = populate(), clients.connect(node, "bolt", "c1")
    put(node, "acme", "suspended")
    wire.expect_refused(ADMINISTRATIVE_ACTION)
    assert clients.attempt(node, "acme", "c1").connack.reason == NOT_AUTHORIZED
    await_usage(node, "acme", connections=0, sessions=40)
    put(node, "acme", "active")
    wire = populate()
    assert wire.connack.resumed
    api.post("/api/v1/bans", {"kind": "client_id", "value": "banned", "tenant": "acme"})

    api.delete("/api/v1/tenants/acme")
    wire.expect_refused(ADMINISTRATIVE_ACTION)
    assert clients.attempt(node, "acme", "c1").connack.reason == NOT_AUTHORIZED
    put(node, "acme")
    again = clients.connect(node, "acme", "c1", **persistent(V5))
    again.subscribe("#")
    assert not again.connack.resumed and received(again, "$marker") == []
    leave(clients.connect(node, "acme", "banned"))
    deadline = Deadline("the data is freed")
    while (node.metric("clients_total"), api.get("/api/v1/mqtt/stat/overall")["subscriptions"]) != (2, 2):
        deadline.pause()
    other.expect_alive()


def test_the_metrics_have_a_bounded_number_of_tenants(node):
    api = Api(node)
    for number in range(130):
        api.put(f"/api/v1/tenants/t{number}")
        api.post("/api/v1/mqtt/message", {"topic_name": "t", "payload": "x", "retain": True}, tenant=f"t{number}")
    assert node.metric("corqtt_tenants") == 132
    assert node.metrics_page().count("\ncorqtt_tenant_retained_bytes{") == 100


def test_ctl(node, clients, tmp_path):
    ctl = Ctl(tmp_path, url(node))
    ctl.run("tenants", "add", "new", "--quota", "connections=10", "--quota=queued-bytes=1MiB")
    assert "exists" in ctl.run("tenants", "add", "new", status=1).stderr
    ctl.run("tenants", "set", "typo", "--quota=sessions=1", status=5)
    assert "no quota" in ctl.run("tenants", "set", "new", "--quota=session=1", status=2).stderr
    ctl.run("tenants", "suspend", "new")
    assert ["queued_bytes", "0", "1048576", "0"] in ctl.table("tenants", "show", "new")
    clients.connect(node, "bolt", "device")
    assert [row[:3] for row in ctl.table("tenants", "list", "--sort=connections")[1:]] == [
        ["bolt", "active", "1"],
        ["acme", "active", "0"],
        ["new", "suspended", "0"],
    ]
    assert [ctl.json("clients"), [each["id"] for each in ctl.json("clients", "--tenant=bolt")]] == [[], ["device"]]
    ctl.run("kick", "device", status=5)
    ctl.run("kick", "device", "--tenant=bolt")
    ctl.run("tenants", "delete", "new", status=6)
    ctl.run("tenants", "delete", "new", "--yes")
    assert len(ctl.json("tenants")) == 2
