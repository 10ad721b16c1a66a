# SPDX-License-Identifier: Apache-2.0
"""Live messages reach a page over a WebSocket, which leaves the browser's six connections to other requests."""

import base64
import contextlib
import socket

import pytest
import yaml
from playwright.sync_api import expect

from harness import DEADLINE, Deadline, login
from harness.http import Api
from harness.websocket import WebSocket, request
from operations.dashboard.steps import fill, press, row, visit
from operations.dashboard.tree import item, log_in, open_tree, operators

STREAMS_MAX = 32
ROUTE = "/api/v1/mqtt/subscribe?filter=a"
KEY = base64.b64encode(bytes(16)).decode()


@pytest.fixture
def node(spawn, tmp_path):
    return spawn(conf=yaml.safe_dump(operators(tmp_path)))


@contextlib.contextmanager
def watching(node, **headers):
    with socket.create_connection(node.http, timeout=2 * DEADLINE) as below:
        to = "{}:{}".format(*node.http)
        yield WebSocket(below, to, path=ROUTE, sec_websocket_protocol=None, **headers)


def status_of_upgrade(node, **headers):
    with socket.create_connection(node.http, timeout=DEADLINE) as below, below.makefile("rb") as answer:
        below.sendall(request("{}:{}".format(*node.http), KEY, path=ROUTE, **headers))
        return int(answer.readline().split()[1])


def token_of(node, user):
    return login.try_login(node, user, login.PASSWORD).expect(200)["token"]


@pytest.mark.full
def test_eight_tabs_with_the_tree_or_a_watch_all_work(page, node, console):
    log_in(page, node)
    trees, watches = ([page.context.new_page() for _ in range(4)] for _ in range(2))
    for number, (tree, watch) in enumerate(zip(trees, watches, strict=True)):
        for tab in (tree, watch):
            tab.on("pageerror", lambda error: console.append(str(error)))
        open_tree(tree, node)
        visit(watch, node, f"publish?filter=line-{number}")
        expect(watch.get_by_text("Subscribed")).to_be_visible()
    for number, watch in enumerate(watches):
        fill(watch, Topic=f"line-{number}", Payload="running")
        press(watch, "Publish")
        expect(row(watch, "Live messages", "running")).to_be_visible()
    for tree in trees:
        expect(item(tree, "line-3")).to_contain_text("running")
    visit(page, node, "overview")
    expect(page.get_by_role("region", name="Health")).to_contain_text("Healthy")
    page.context.close()


def test_a_watch_works_where_no_websocket_gets_through(page, node, console):
    log_in(page, node)
    page.add_init_script("WebSocket = class extends WebSocket { constructor(to) { super(to.replace('subscribe', 'nothing')); } }")
    visit(page, node, "publish?filter=a&topic=a")
    expect(page.get_by_text("Subscribed")).to_be_visible()
    fill(page, Payload="plain")
    press(page, "Publish")
    expect(row(page, "Live messages", "plain")).to_be_visible()
    page.close()
    assert "WebSocket" in console.pop()


def test_a_websocket_is_refused_to_a_page_of_another_origin_and_to_a_wrong_token(node):
    cookie = f"token={token_of(node, 'eve')}"
    own = "http://{}:{}".format(*node.http)
    assert status_of_upgrade(node, origin=own, cookie=cookie) == 101
    assert status_of_upgrade(node, origin="http://other.example", cookie=cookie) == 403
    assert status_of_upgrade(node, origin="http://other.example") == 403
    assert status_of_upgrade(node, origin=own, cookie="token=wrong") == 401


def test_a_websocket_counts_as_a_stream_until_it_closes(node):
    with contextlib.ExitStack() as stack:
        for _ in range(STREAMS_MAX):
            stack.enter_context(watching(node))
        assert status_of_upgrade(node) == 429
    deadline = Deadline("the streams have ended")
    while status_of_upgrade(node) != 101:
        deadline.pause()


@pytest.mark.full
def test_a_websocket_ends_with_its_login(node):
    header = {"authorization": f"Bearer {token_of(node, 'eve')}"}
    with watching(node, **header) as stream:
        Api(node, header).request("POST", "/dashboard/logout")
        deadline = Deadline("the stream ends", 20)
        while stream.read_frame() is not None:
            deadline.left()
