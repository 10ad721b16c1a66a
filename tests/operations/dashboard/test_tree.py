# SPDX-License-Identifier: Apache-2.0
"""An operator looks through the topics in the topic tree."""

import contextlib
import re
from urllib.parse import quote

import pytest
import yaml
from playwright.sync_api import expect

from harness import V5, Deadline
from harness.cluster import Cluster
from harness.http import Api
from harness.ports import free_ports
from harness.tenants import Clients, listeners, put
from harness.wire import opened, publish
from operations.dashboard.steps import MARKUP, expect_no_markup, fill, press, visit
from operations.dashboard.tree import expect_fact, expect_rows, expect_state, item, log_in, open_tree, operators, retain

LISTING = "**/api/v1/mqtt/retained?*"


@pytest.fixture(scope="module")
def settings(tmp_path_factory):
    return operators(tmp_path_factory.mktemp("operators"))


@pytest.fixture
def node(spawn, settings, page):
    node = spawn(conf=yaml.safe_dump(settings), listeners=listeners(), level="info")
    log_in(page, node)
    yield node
    page.close()


@pytest.fixture
def sensor(node):
    with Clients() as clients:
        yield clients.connect(node, None, "sensor")


def test_a_topic_shows_its_value_publisher_changes_and_plot(page, node, sensor):
    reading = b'{"id":9007199254740993,"motors":[{"rpm":%d}],"state":"on"}'
    retain(sensor, {"plant/line-10/pump": b"off", "plant/line-9/pump": reading % 5, "site": b"north"})
    open_tree(page, node)
    expect_rows(page, "plant", "site")
    expect(item(page, "plant")).to_contain_text("2 topics, 2 messages")
    for name in ("plant", "line-9", "pump"):
        item(page, name).click()
    expect_rows(page, "plant", "line-9", "pump", "line-10", "site")
    expect(page).to_have_url(re.compile("topic=plant%2Fline-9%2Fpump"))
    expect_fact(page, "Publisher", "Not stored")
    expect(page.locator("#value pre")).to_contain_text('"id": 9007199254740993,')

    for rpm in (-20, 7):
        sensor.publish("plant/line-9/pump", reading % rpm)
    expect(item(page, "plant")).to_contain_text("2 topics, 4 messages")
    expect_fact(page, "Publisher", "sensor")
    expect_fact(page, "Retained", re.compile('An earlier value: .*"rpm":5'))
    expect(page.locator("#value del")).to_have_text(['"rpm": -20'])
    expect(page.locator("#value ins")).to_have_text(['"rpm": 7'])
    expect(page.locator(".legend")).to_have_text("id 9007199254740993")
    page.get_by_label("Plot", exact=True).select_option("motors[0].rpm")
    page.locator(".plot").press("ArrowLeft")
    expect(page.locator(".legend")).to_have_text("motors[0].rpm -20")

    sensor.subscribe("plant/line-9/pump")
    assert sensor.expect_message().retain
    press(page, "Publish…")
    expect(page.get_by_role("textbox", name="Payload")).to_have_value((reading % 7).decode())
    fill(page, Payload="stop")
    press(page, "Publish")
    assert sensor.expect_message().payload == b"stop"
    expect(item(page, "pump")).to_contain_text("stop")


def test_a_draft_keeps_its_topic_when_another_is_clicked(page, node, sensor):
    retain(sensor, {"door": b"closed", "pump": b"off"})
    open_tree(page, node)
    topic = page.get_by_label("Topic", exact=True)
    for name in ("door", "pump"):
        item(page, name).click()
        expect(topic).to_have_value(name)
    press(page, "Publish…")
    fill(page, Payload="on")
    # The form is still full after a message is published.
    for _ in range(2):
        item(page, "door").click()
        expect(topic).to_have_value("pump")
        press(page, "Publish")
        expect(item(page, "pump")).to_contain_text("on")
    expect(page.locator("#tree .last")).to_have_text(["closed", "on"])


def test_a_plot_keeps_its_number_when_a_message_lacks_it(page, node, sensor):
    retain(sensor, {"room": b'{"celsius":20,"humidity":55}', "tank": b'{"level":3}'})
    open_tree(page, node, "topic=room")
    plotted = page.get_by_label("Plot", exact=True)
    expect(plotted).to_have_value("celsius")
    for payload in (b'{"celsius":21,"humidity":56}', b'{"humidity":57}'):
        sensor.publish("room", payload)
    expect(item(page, "room")).to_contain_text("57")
    expect(plotted).to_have_value("celsius")
    expect(page.locator(".legend")).to_have_text("celsius 21")
    item(page, "tank").click()
    expect(plotted).to_have_value("level")


def test_a_late_listing_does_not_undo_live_messages(page, node, sensor):
    retain(sensor, dict.fromkeys(("deleted", "quiet", "replaced", "transient"), b"old"))
    held = []
    page.route(LISTING, lambda route: held.append((route, route.fetch())))
    visit(page, node, "tree")
    deadline = Deadline("the broker has answered the listing")
    while not held:
        # The handler of the route runs only during a call to the browser.
        expect_state(page, "Loading")
        deadline.pause()
    retain(sensor, {"deleted": b"", "replaced": b"new"})
    sensor.publish("transient", b"new", qos=1)
    expect(item(page, "transient")).to_be_visible()
    route, listing = held[0]
    assert len(listing.text().splitlines()) == 4
    route.fulfill(response=listing)
    expect_state(page, "Live")
    expect_rows(page, "quiet", "replaced", "transient")
    expect(page.locator("#tree .last")).to_have_text(["old", "new", "new"])


@pytest.mark.full
def test_names_and_payloads_stay_text(page, node, sensor):
    values = {"__proto__/constructor": MARKUP.encode(), "/": b"empty", f"{MARKUP}//x": b"\xff\x00\x01", "huge": b"x" * 200_000}
    retain(sensor, values | {"/".join("d" * 100): b"deep", "$own/a": b"dollar"})
    for topic, shown in (("__proto__/constructor", MARKUP), ("/", "empty"), (f"{MARKUP}//x", "ff 00 01"), ("$own/a", "dollar")):
        open_tree(page, node, f"topic={quote(topic, safe='')}")
        expect(page.get_by_role("region", name="Details").get_by_role("heading")).to_have_text(topic)
        expect(page.locator("#value pre")).to_contain_text(shown)
        expect(page.get_by_role("treeitem", selected=True)).to_contain_text(shown)
        expect_no_markup(page)
    open_tree(page, node, f"topic={'/'.join('d' * 100)}")
    expect(page.locator("#value pre")).to_have_text("deep")
    item(page, "huge").click()
    expect(page.locator("#value")).to_contain_text("first 64 KiB of 195 KiB")


def test_a_viewer_finds_a_topic_by_keyboard_on_a_phone(page, node, sensor):
    retain(sensor, {f"fleet/car-{number}/speed": b"%d" % number for number in range(500)})
    page.set_viewport_size({"width": 375, "height": 700})
    log_in(page, node, "eve")
    open_tree(page, node)
    tree, heading = page.get_by_role("tree"), page.get_by_role("region", name="Details").get_by_role("heading")
    steps = (("ArrowDown", "fleet/#"), ("ArrowRight", "fleet/#"), ("End", "fleet/car-499/#"), ("Enter", "fleet/car-499/#"))
    for key, selected in (*steps, ("ArrowRight", "fleet/car-499/speed"), ("ArrowLeft", "fleet/car-499/#")):
        tree.press(key)
        expect(heading).to_have_text(selected)
    expect(tree).to_have_attribute("aria-activedescendant", item(page, "car-499").get_attribute("id"))
    assert page.get_by_role("treeitem").count() < 50
    expect(page.get_by_role("main").get_by_role("button")).to_have_text(["Pause", "Apply"])
    assert page.evaluate("document.documentElement.scrollWidth") <= 375
    page.keyboard.press("/")
    page.keyboard.type("CAR-77/")
    expect_rows(page, "fleet", "car-77", "speed")
    expect(page.get_by_text("1 of 500 topics")).to_be_visible()


def test_a_tenant_has_a_tree_of_its_own_in_which_a_branch_is_deleted(page, node):
    put(node, "acme")
    with Clients() as clients:
        retain(clients.connect(node, None, "outsider"), {"old/a": b"outside", "other": b"outside"})
        device = clients.connect(node, "acme", "device")
        retain(device, {"old": b"1", "old/a": b"2", "old/b/c": b"3", "older": b"4"})
        open_tree(page, node, "tenant=acme")
        expect_rows(page, "old", "older")
        item(page, "older").click()
        device.publish("older", b"5")
        expect_fact(page, "Publisher", "device")
    item(page, "old").click()
    press(page, "Delete retained")
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect_rows(page, "older")
    topics = {"acme": ["older"], None: ["old/a", "other"]}
    for tenant, wanted in topics.items():
        listed = Api(node).get("/api/v1/mqtt/retained", **({"tenant": tenant} if tenant else {}))["items"]
        assert [message["topic"] for message in listed] == wanted


@pytest.mark.full
def test_a_filter_narrows_the_tree_and_a_bad_one_is_explained(page, node, sensor, console):
    retain(sensor, {"a": b"1", "ab": b"2"})
    open_tree(page, node, "filter=a")
    expect_rows(page, "a")
    fill(page, Filter="a/#/b")
    press(page, "Apply")
    expect(page.get_by_text("The filter is not valid")).to_be_visible()
    assert "400" in console.pop()
    assert "WebSocket" in console.pop()


@pytest.mark.full
def test_the_tree_catches_up_with_the_retained_messages_after_a_pause(page, node, sensor):
    retain(sensor, dict.fromkeys(("changed", "deleted", "transient"), b"old"))
    open_tree(page, node)
    sensor.publish("transient", b"live")
    expect(item(page, "transient")).to_contain_text("live")
    press(page, "Pause")
    retain(sensor, {"added": b"new", "changed": b"new", "deleted": b""})
    press(page, "Resume")
    expect_rows(page, "added", "changed", "transient")
    expect(page.locator("#tree .last")).to_have_text(["new", "new", "live"])
    expect(page.locator("#limits")).to_contain_text("Messages were missed")


@pytest.mark.full
def test_skipped_messages_are_counted_and_their_retained_values_fetched(page, node, sensor):
    open_tree(page, node)
    sensor.send(*(publish(V5, "burst", b"%d" % number, retain=True) for number in range(20_001)))
    expect(page.locator("#limits")).to_contain_text(re.compile(r"[\d,]+ messages skipped"))
    expect(item(page, "burst").locator(".last")).to_have_text("20000")


@pytest.mark.full
def test_a_full_tree_says_so_and_keeps_the_selected_and_the_newest_topics(page, node, sensor):
    retain(sensor, {f"large/{number:04}": b"x" * 65_000 for number in range(1200)})
    open_tree(page, node, "topic=large/0000")
    expect(page.locator("#limits")).to_contain_text("This is only a part")
    sensor.publish("newest", b"x" * 65_000)
    expect(page.get_by_role("treeitem").nth(2)).not_to_contain_text("0001")
    expect(item(page, "0000")).to_be_visible()
    page.get_by_role("tree").press("End")
    expect(item(page, "newest")).to_be_visible()


@pytest.mark.full
def test_the_tree_follows_three_nodes_through_a_crash_of_another_node_and_of_its_own(page, settings, tmp_path, console):
    cluster = Cluster(3, directory=tmp_path, at_once=True, shards=2, level="info", more=settings)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.kill)
        cluster.await_votes()
        # The page must find its node at the same address after the restart.
        http = f"127.0.0.1:{free_ports(1)[0]}"
        cluster.nodes[0].stop()
        cluster.nodes[0] = cluster.spawn(0, http=http)
        cluster.await_ready()
        far = stack.enter_context(contextlib.closing(opened(cluster.nodes[1], V5, "far", keep_alive=0)[0]))
        retain(far, {"state": b"first"})
        log_in(page, cluster.nodes[0])
        open_tree(page, cluster.nodes[0], "topic=state")
        expect(item(page, "state")).to_contain_text("first")
        retain(far, {"state": b"second"})
        expect_fact(page, "Publisher", "far")

        cluster.nodes[2].kill()
        expect(page.locator("#limits")).to_contain_text("No link to node3")
        cluster.bring_back(2)
        expect(page.locator("#limits")).not_to_contain_text("No link")
        cluster.await_ready()
        assert console == []

        cluster.nodes[0].kill()
        expect(page.get_by_text("The data below is stale")).to_be_visible()
        far.publish("state", b"third", retain=True)
        cluster.nodes[0] = cluster.spawn(0, http=http)
        expect(item(page, "state")).to_contain_text("third")
        expect_state(page, "Live")
        page.close()
    # The browser logs each refused connection.
    console[:] = [line for line in console if not re.search("Failed to load resource|WebSocket connection to", line)]
