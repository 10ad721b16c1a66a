# SPDX-License-Identifier: Apache-2.0
"""An operator uses the dashboard in Chromium, on a cluster of three nodes and on a single node."""

import re

import pytest
from playwright.sync_api import expect

from harness import V5, Deadline
from harness.client import World
from harness.cluster import Cluster, is_ready
from harness.http import Api
from harness.login import PASSWORD, dashboard_command
from operations.dashboard.steps import MARKUP, confirm, expect_no_markup, fill, first_login, press, row, visit

USERS = """\
password-hash: 0
users:
  device: {password: secret}
acl:
  "plant/#": 3
"""
PAGES = ("bridges", "overview", "nodes", "clients", "subscriptions", "retained", "publish", "auth", "acl", "profile")
PAGES += ("traces", "topics", "bans", "system", "webhooks", "dead-letters", "tree", "groups")
ADMINISTRATIVE_ACTION, BANNED = 0x98, 0x8A


@pytest.fixture
def cluster(tmp_path):
    users = tmp_path / "users.yml"
    users.write_text(USERS)
    auth = {"way": 1, "datasource": 5, "conf-path": str(users)}
    cluster = Cluster(3, directory=tmp_path, at_once=True, shards=2, level="info", more={"auth": auth})
    try:
        cluster.await_ready()
        yield cluster
    finally:
        cluster.kill()


@pytest.fixture
def device():
    """Makes an MQTT client of a node."""
    worlds = []

    def make(node, client_id=None, username="device", password="secret"):
        worlds.append(World(node, V5))
        client = worlds[-1].client(client_id)
        client.paho.username_pw_set(username, password)
        return client

    yield make
    for world in worlds:
        world.close()


def connect_eventually(client, code):
    """Connects until CONNACK has this code."""
    deadline = Deadline(f"CONNACK has the code {code}")
    while True:
        client.start_connect()
        client.loop.until(lambda: client.connack is not None, "CONNACK")
        if client.connack[1] == code:
            return
        client.await_closed()
        deadline.pause()


def disconnect_and_ban(page, home, client):
    client.connect(keep_alive=0)
    client.subscribe(f"plant/{MARKUP}")
    visit(page, home, "clients")
    page.get_by_role("searchbox").fill("ONERROR")
    expect(page).to_have_url(re.compile("search=ONERROR"))
    row(page, "Sessions", MARKUP).get_by_role("link").click()
    expect(row(page, "Subscriptions", f"plant/{MARKUP}")).to_be_visible()
    expect_no_markup(page)

    confirm(page, page, "Disconnect")
    assert client.await_closed() == ADMINISTRATIVE_ACTION
    diagnosis = page.get_by_role("region", name="Diagnosis")
    expect(diagnosis).to_contain_text(re.compile("Last disconnect.*operator"))
    confirm(page, page, "Ban")
    expect(diagnosis).to_contain_text("This client id is banned")
    connect_eventually(client, BANNED)


def publish_and_watch(page, home, client):
    topic = f"plant/{MARKUP}"
    client.connect(keep_alive=0)
    client.subscribe("plant/#", qos=1)
    visit(page, home, "publish")
    fill(page, Filter="plant/#", Topic=topic, Payload=f"sent {MARKUP}")
    press(page, "Subscribe")
    expect(page.get_by_text("Subscribed")).to_be_visible()
    page.get_by_label("Retain", exact=True).check()
    press(page, "Publish")
    expect(row(page, "Live messages", f"sent {MARKUP}")).to_contain_text(topic)
    assert client.receive().payload == f"sent {MARKUP}".encode()
    client.publish("plant/answer", b"from another node", qos=1)
    expect(row(page, "Live messages", "from another node")).to_be_visible()
    expect_no_markup(page)

    visit(page, home, "subscriptions")
    expect(row(page, "Filters", "plant/#").get_by_role("cell", name="1", exact=True)).to_be_visible()
    press(page, "Levels below plant")
    expect(page.get_by_role("region", name="Filters by level")).to_contain_text(MARKUP)
    visit(page, home, "retained")
    confirm(page, row(page, "Messages", f"sent {MARKUP}"), "Delete")
    expect(page.get_by_text("No message is retained")).to_be_visible()


def add_user_and_rule(page, home, client):
    visit(page, home, "auth")
    fill(page, Username=MARKUP, Password="its password")
    press(page, "Add user")
    expect(row(page, "MQTT users", MARKUP)).to_be_visible()
    expect_no_markup(page)
    connect_eventually(client, 0)

    row(page, "MQTT users", MARKUP).get_by_role("link", name="Rules").click()
    fill(page, Filter="plant/keys/#", Topic="plant/keys/1")
    page.get_by_label("Access", exact=True).select_option("Deny")
    press(page, "Add rule")
    expect(row(page, "Rules", "plant/keys/#")).to_be_visible()
    press(page, "Check")
    expect(page.get_by_text("Denied. The deciding rule is plant/keys/#")).to_be_visible()


def test_an_operator_works_on_a_cluster(cluster, page, device):
    home = first_login(page, cluster.nodes)
    other = next(node for node in cluster.nodes if node is not home)
    other_name = f"node{cluster.nodes.index(other) + 1}"
    row(page, "Nodes and shards", other_name).get_by_role("link").click()
    expect(row(page, "Nodes and shards", "shard 1")).to_be_visible()

    disconnect_and_ban(page, home, device(other, MARKUP))
    publish_and_watch(page, home, device(other))
    add_user_and_rule(page, home, device(home, username=MARKUP, password="its password"))

    visit(page, home, "nodes")
    expect(row(page, "Copies of the stores", "data is safe")).to_have_count(3)
    confirm(page, row(page, "Members", other_name), "Drain")
    expect(row(page, "Members", other_name)).to_contain_text("draining")
    assert not is_ready(other)


def test_every_page_of_a_single_node_fits_a_phone_and_turns_stale_when_the_broker_stops(spawn, page, console):
    node = spawn()
    page.set_viewport_size({"width": 375, "height": 700})
    first_login(page, [node])
    for name in PAGES:
        assert "default-src 'none'" in visit(page, node, name).headers["content-security-policy"]
        expect(page.get_by_text("Loading…")).to_have_count(0)
        assert page.evaluate("document.documentElement.scrollWidth") <= 375, name
    menu = page.get_by_role("navigation", name="Main")
    expect(menu).to_be_hidden()
    press(page, "Menu")
    menu.get_by_role("link", name="Overview").click()
    expect(page.get_by_role("region", name="Health")).to_contain_text("Healthy")
    expect(menu).to_be_hidden()
    assert console == []
    node.stop()
    expect(page.get_by_text("The data below is stale")).to_be_visible()
    page.close()
    # The browser logs each refused connection.
    console.clear()


def test_a_viewer_sees_no_control_that_changes_anything(spawn, tmp_path, page):
    users = tmp_path / "dashboard-users.json"
    dashboard_command("passwd", users, "eve", "--role=viewer", stdin=PASSWORD)
    node = spawn(conf=f"dashboard: {{users-file: {users}}}")
    world = World(node, V5)
    world.connect("sensor", keep_alive=0).publish("a", b"value", qos=1, retain=True)
    Api(node).post("/api/v1/bans", {"kind": "username", "value": "eve's car"})
    visit(page, node, "login")
    fill(page, Username="eve", Password=PASSWORD)
    press(page, "Log in")
    expect(page.get_by_role("region", name="Health")).to_be_visible()
    pages = (("clients", "sensor", ["Preview"]), ("retained", "value", ["View", "Preview"]), ("publish", "Filter", ["Subscribe"]))
    pages += (("clients?id=sensor", "Online", []), ("traces", "Traces need the role admin.", []), ("bans", "eve's car", []))
    for name, loaded, controls in pages:
        visit(page, node, name)
        expect(page.get_by_text(loaded, exact=True)).to_be_visible()
        expect(page.get_by_role("main").get_by_role("button").filter(has_not_text="Pause")).to_have_text(controls)
    visit(page, node, "retained")
    fill(page, Topic_filter="#")
    press(page, "Preview")
    expect(page.get_by_role("dialog")).to_contain_text("1 retained message")
    expect(page.get_by_role("dialog").get_by_role("button")).to_have_text(["Close"])
    press(page, "Close")
    press(page, "Log out")
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()
    world.close()


@pytest.mark.full
def test_a_link_from_another_site_needs_no_second_login(spawn, page):
    node = first_login(page, [spawn()])
    host, port = node.http
    target = f"http://{host}:{port}/dashboard/clients?search=meter"
    page.goto(f"data:text/html,<a href='{target}'>Meters</a>")
    with page.expect_request("**/dashboard/login?*"):
        page.get_by_role("link").click()
    expect(page.get_by_role("region", name="Sessions", exact=True)).to_be_visible()
    assert page.url == target
    page.close()


def test_rates_and_bytes_have_no_false_precision(spawn, page):
    visit(page, spawn(), "login")
    script = "([name, values]) => import('/dashboard/assets/lib/format.js').then((module) => values.map(module[name]))"
    rates = {0: "0/s", 0.0197: "<0.1/s", 0.26: "0.3/s", 3: "3/s", 12.34: "12.3/s", 12345: "12.3K/s"}
    assert page.evaluate(script, ["rate", list(rates)]) == list(rates.values())
    assert page.evaluate(script, ["bytes", [1.97, 1536]]) == ["2 B", "1.5 KiB"]


@pytest.mark.parametrize(("setting", "status"), [("true", 200), ("false", 404)])
def test_a_setting_turns_the_pages_off(spawn, setting, status):
    api = Api(spawn(conf=f"dashboard-enable: {setting}"))
    assert api.request("GET", "/dashboard/assets/dashboard.css").status == status


def test_the_history_counts_each_message_in_one_sample(spawn):
    node = spawn(shards=2)
    api, world = Api(node), World(node, V5)
    deadline = Deadline("a sample is taken")
    while not api.get("/api/v1/mqtt/stat/history")["samples"]:
        deadline.pause()
    client = world.connect()
    for _ in range(3):
        client.publish("a", qos=1)
    world.close()
    deadline, received = Deadline("the samples have the messages"), 0
    while received < 3:
        deadline.pause()
        samples = api.get("/api/v1/mqtt/stat/history", shards="true")["samples"]
        received = sum(shard["received"] for sample in samples for shard in sample["shards"])
    assert received == sum(sample["total"]["received"] for sample in samples) == 3
