# SPDX-License-Identifier: Apache-2.0
"""Ending offline sessions and deleting retained messages in bulk."""

import pytest
from playwright.sync_api import expect

from harness import V5
from harness.cluster import running
from harness.faults.nodes import leader
from harness.sessions import leave, sleeper
from harness.traffic.churn import publish_all
from harness.wire import opened, persistent
from operations.dashboard.steps import MARKUP, fill, first_login, press, row, visit
from operations.dashboard.tree import log_in, operators


@pytest.mark.full
def test_sessions_and_retained_messages_are_previewed_and_deleted(page, spawn):
    node = spawn()
    for name in (f"old-{MARKUP}", "stays"):
        wire, _ = opened(node, V5, name, **persistent(V5))
        wire.subscribe(f"$share/{name}/jobs", 1)
        leave(wire)
    publisher, _ = opened(node)
    publisher.publish("jobs", b"1", qos=1)
    publish_all(publisher, [*(f"old/{MARKUP}/{number}" for number in range(12)), "stays"], b"1", retain=True)
    first_login(page, [node])
    dialog, notice = page.get_by_role("dialog"), page.locator("#notice")

    visit(page, node, "clients?sort=offline&offline_for=0")
    expect(row(page, "Sessions", "stays").locator("time")).to_be_visible()
    pruning = page.locator("#prune")
    fill(pruning, Offline_for="7")
    press(page, "Preview")
    expect(pruning).to_contain_text("Give the age with a unit")
    fill(pruning, Offline_for="", Client_id_pattern="old-*")
    press(page, "Preview")
    expect(dialog).to_contain_text("End 1 offline session?")
    expect(dialog).to_contain_text(f"$share/old-{MARKUP}/jobs loses its last member, and its backlog of 1 message")
    press(dialog, "End")
    expect(notice).to_have_text("Ended 1 offline session.")
    expect(row(page, "Sessions", "old-")).to_have_count(0)
    expect(row(page, "Sessions", "stays")).to_have_count(1)

    visit(page, node, "retained")
    fill(page, Topic_filter="old/#")
    for answer in ("Cancel", "Delete"):
        expect(page.locator("#prune")).not_to_have_attribute("aria-busy", "true")
        press(page, "Preview")
        expect(dialog).to_contain_text("Delete 12 retained messages?")
        expect(dialog.get_by_role("listitem").first).to_contain_text(MARKUP)
        expect(dialog.get_by_role("listitem").last).to_have_text("and 2 more")
        press(dialog, answer)
    expect(notice).to_have_text("Deleted 12 retained messages.")
    expect(row(page, "Messages", "old/")).to_have_count(0)
    expect(row(page, "Messages", "stays")).to_have_count(1)
    page.close()


@pytest.mark.full
def test_a_pruning_that_fails_on_one_node_says_that_it_is_incomplete(page, tmp_path):
    with running(tmp_path, shards=1, more=operators(tmp_path), cluster={"replicas": 1}) as cluster:
        asked = leader(cluster)
        down = (asked + 1) % 3
        for node in cluster.nodes:
            sleeper(node, "jobs")
        log_in(page, cluster.nodes[asked])
        visit(page, cluster.nodes[asked], "clients")
        expect(row(page, "Sessions", "Offline").filter(has=page.get_by_role("link"))).to_have_count(3)
        fill(page.locator("#prune"), Client_id_pattern="*")
        press(page, "Preview")
        question = page.get_by_role("dialog", name="End 3 offline sessions?")
        expect(question).to_be_visible()
        cluster.nodes[down].kill()
        press(question, "End")
        outcome = page.get_by_role("dialog", name="Ended 2 offline sessions")
        expect(outcome).to_contain_text("The deletion is incomplete.")
        expect(outcome).to_contain_text(f"node{down + 1}")
        page.close()
