# SPDX-License-Identifier: Apache-2.0
"""Every form is submitted and every button is pressed, on a cluster that has something of everything."""

import contextlib
import re

import pytest
from playwright.sync_api import expect

from harness.auth.plant import Devices, publish_numbered, settings
from harness.bridges.brokers import bridge, rule
from harness.bridges.unruly import REFUSE, Remote
from harness.broker import ROOT
from harness.cluster import running
from harness.login import PASSWORD, bearer
from harness.servers.receiver import Receiver
from harness.sessions import leave
from harness.waiting import until
from harness.wire import PUBLISH, properties
from operations.dashboard.steps import fill, press, visit
from operations.dashboard.tour import Tour
from operations.dashboard.tree import operators

SOURCES = ROOT / "src/dashboard/src"
# The pages that show one thing come before the lists in which it can be deleted, and the removal of a node comes last.
PAGES = ("overview", "clients?id=stuck", "groups?id=$share/billing/plant/jobs", "groups", "topics", "subscriptions", "system")
PAGES += ("publish?filter=plant/live", "tree?topic=plant/live", "retained", "acl?user=reader", "auth", "bans", "tenants")
PAGES += ("bridges", "webhooks", "dead-letters", "traces?id={trace}", "traces", "clients", "nodes", "profile")
# By the name of a field. The other fields keep their defaults.
TYPED = {"username": "newcomer", "password": "its password", "user": "leaver", "value": "somebody", "name": "node2"}
TYPED |= {"topic": "plant/live", "filter": "plant/kept/#", "payload": "3", "match": "away-*", "search": "a"}
TYPED |= {"old_password": PASSWORD, "new_password": "a new password", "confirmation": "a new password"}
# The dialogs for these cases have tests of their own.
RARE = {"Remove anyway", "Save anyway", "Add"}
FOR_VIEWERS = {"Apply", "Change password", "Check", "Find subscribers", "Preview", "Show rules", "Subscribe", "Stop", "View"}


def labels_in_sources():
    patterns = {"*.js": r"(?:button\(|control\(|verb: )'([^']+)'", "*.rs": r'(?:submit\(|button [^{]*\{ )"([^"]+)"'}
    return {
        label
        for files, pattern in patterns.items()
        for file in SOURCES.rglob(files)
        for label in re.findall(pattern, file.read_text())
    }


def stock(devices, node, api):
    """Gives each page rows in each of their states. Returns a publisher, and the id of a trace."""
    for name, state in (("acme", "active"), ("bolt", "suspended")):
        api.put(f"/api/v1/tenants/{name}", {"state": state})
    api.post("/api/v1/auth/users", {"username": "suspect", "password": "unused", "allow": False, "hashed": False})
    api.post("/api/v1/auth/users/leaver/acl", {"topic": "office/#", "access": 1})
    api.post("/api/v1/bans", {"kind": "address", "value": "192.0.2.0/24"})
    api.post("/api/v1/node/node2/drain")
    trace, _ = (api.post("/api/v1/traces", {"topic": topic, "seconds": 3600})["id"] for topic in ("plant/jobs", "plant/live"))
    devices.connect(node, "stuck", "plant/jobs", block=properties(session_expiry=600, receive_maximum=1))
    devices.connect(node, "watcher", "plant/quiet")
    leave(devices.connect(node, "away-1", "$share/billing/plant/jobs"))
    publisher = devices.connect(node, "publisher")
    publish_numbered(publisher, "plant/jobs", 15)
    for topic in ("refused", "refused", "refused", "live", *(f"kept/{number}" for number in range(25))):
        publisher.publish(f"plant/{topic}", b"0", qos=1, retain=True)
    until(lambda: api.get("/api/v1/dead-letters"), lambda sources: sum(of["count"] for of in sources) == 3, "dead letters")
    return publisher, trace


@pytest.fixture
def plant(tmp_path):
    """A cluster, a publisher, and the id of a trace."""

    def judge(packet):
        return REFUSE if packet.kind == PUBLISH and packet.topic == "plant/refused" else None

    with contextlib.ExitStack() as stack:
        receiver = stack.enter_context(contextlib.closing(Receiver().open()))
        remote = stack.enter_context(contextlib.closing(Remote(judge=judge)))
        blocks, token = settings(tmp_path)
        blocks["dashboard"] |= operators(tmp_path)["dashboard"]
        blocks |= {"events": {"webhooks": [receiver.webhook()]}, "mqtt": {"bridges": [bridge(remote.bridge_port, rule("#"))]}}
        cluster = stack.enter_context(running(tmp_path, shards=1, more=blocks))
        cluster.await_ready()
        yield cluster, *stock(stack.enter_context(Devices()), cluster.nodes[0], bearer(cluster.nodes[0], token))


@pytest.mark.full
@pytest.mark.parametrize("width", [1280, 375], ids=["wide", "phone"])
@pytest.mark.parametrize("user", ["ann", "eve"], ids=["admin", "viewer"])
def test_every_form_and_button_works(page, console, plant, user, width):
    cluster, publisher, trace = plant
    node = cluster.nodes[0]
    page.set_viewport_size({"width": width, "height": 800})
    tour = Tour(page, console, TYPED | {"addr": f"{cluster.host(1)}:{cluster.ports[1]['bind-port']}"})
    visit(page, node, "login")
    fill(page, Username=user, Password=PASSWORD)
    press(page, "Log in")
    page.wait_for_url("**/overview")
    for link in PAGES:
        visit(page, node, link.format(trace=trace))
        if link.endswith("plant/live"):
            expect(page.locator("#stream-state .good, #live-state.good")).to_be_visible()
            publisher.publish("plant/live", b"1", qos=1)
            expect(page.get_by_role("button", name=re.compile("View|Changes"))).to_be_visible()
        tour.try_page()
    for name in ("Menu", "Theme", "Log out")[width > 375 :]:
        press(page, name)
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()
    tour.check("Log out")
    page.close()

    assert tour.faults == []
    wanted = labels_in_sources() - RARE - {"Log in", "Menu", "Theme", "Log out"} if user == "ann" else FOR_VIEWERS
    assert wanted - tour.pressed == set()
