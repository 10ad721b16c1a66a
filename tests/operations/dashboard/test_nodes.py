# SPDX-License-Identifier: Apache-2.0
"""The page Nodes says what a command would cost, and what it has done."""

import contextlib

import pytest
from playwright.sync_api import expect

from harness import login
from harness.cluster import is_ready, running
from harness.sessions import HASTY, await_adoption, sleeper
from operations.dashboard.steps import confirm, fill, forget_refusals, press, row, visit
from operations.dashboard.tree import log_in, operators

pytestmark = pytest.mark.full


@contextlib.contextmanager
def shown(page, directory, **settings):
    """A cluster whose first node serves the page Nodes."""
    with running(directory, shards=1, more=operators(directory), **settings) as cluster:
        cluster.await_ready()
        log_in(page, cluster.nodes[0])
        visit(page, cluster.nodes[0], "nodes")
        yield cluster
        page.close()


@pytest.fixture
def cluster(page, tmp_path):
    with shown(page, tmp_path) as cluster:
        yield cluster


def test_remove_does_not_cost_the_majority_by_a_click(page, cluster):
    dialog, removals = page.get_by_role("dialog"), []
    page.on("request", lambda request: request.method == "DELETE" and removals.append(request.url))
    cluster.await_copies()
    press(row(page, "Members", "node2"), "Remove")
    expect(dialog).to_contain_text("Remove node2?")
    press(dialog, "Cancel")

    cluster.nodes[2].kill()
    expect(page.get_by_role("region", name="Summary")).to_contain_text("2 of 3 voters are alive")
    press(row(page, "Members", "node2"), "Remove")
    expect(dialog).to_contain_text("It is not safe to remove node2")
    expect(dialog).to_contain_text("no leader")
    press(dialog, "Remove anyway")
    expect(dialog.get_by_role("checkbox")).to_be_focused()
    assert removals == []
    assert is_ready(cluster.nodes[1])


def test_a_node_that_fails_while_the_dialog_is_open_stops_the_removal(page, cluster, console):
    dialog = page.get_by_role("dialog")
    cluster.await_copies()
    press(row(page, "Members", "node2"), "Remove")
    expect(dialog).to_contain_text("Remove node2?")
    cluster.nodes[2].kill()
    expect(page.locator("#summary")).to_contain_text("2 of 3 voters are alive")
    press(dialog, "Remove")
    expect(dialog.get_by_role("alert")).to_contain_text("no leader")
    expect(dialog.get_by_role("alert")).not_to_contain_text("force=")
    assert len(login.log_in(cluster.nodes[0], "ann").get("/api/v1/cluster/nodes")) == 3
    forget_refusals(console, 409)


def test_a_dead_node_whose_store_is_adopted_is_removed_without_force(page, tmp_path):
    with shown(page, tmp_path, cluster=dict(HASTY)) as cluster:
        cluster.await_copies()
        cluster.nodes[2].kill()
        await_adoption(cluster, 2)
        expect(row(page, "Copies of the stores", "other nodes have its data")).to_be_visible()
        with page.expect_request(lambda request: request.method == "DELETE") as removal:
            confirm(page, row(page, "Members", "node3"), "Remove")
        assert "force" not in removal.value.url
        expect(page.locator("#notice")).to_have_text("node3 was removed.")
        expect(row(page, "Members", "node3")).to_have_count(0)


def test_a_dead_node_with_the_only_copy_is_removed_once_the_loss_is_accepted(page, tmp_path):
    with shown(page, tmp_path, cluster=HASTY | {"replicas": 1}) as cluster:
        sleeper(cluster.nodes[2], "jobs")
        cluster.nodes[2].kill()
        expect(row(page, "Members", "node3")).to_contain_text("dead")
        press(row(page, "Members", "node3"), "Remove")
        dialog = page.get_by_role("dialog", name="It is not safe to remove node3")
        expect(dialog).to_contain_text("1 session")
        dialog.get_by_label("I accept that").check()
        press(dialog, "Remove anyway")
        expect(page.locator("#notice")).to_have_text("node3 was removed. Lost: 1 session.")


def test_one_node_with_one_copy_is_not_healthy_and_cannot_be_removed(page, tmp_path, console):
    with shown(page, tmp_path, count=1) as cluster:
        press(row(page, "Members", "node1"), "Remove")
        expect(page.get_by_role("dialog", name="node1 cannot be removed now")).to_be_visible()
        visit(page, cluster.nodes[0], "overview")
        health = page.get_by_role("region", name="Health")
        expect(health).to_contain_text("has a single copy")
        expect(health).not_to_contain_text("Healthy")
    forget_refusals(console, 409)


def test_join_with_a_wrong_name_gives_the_right_one(page, cluster, console):
    fill(page, Node_name="node9", Gossip_address=f"{cluster.host(1)}:{cluster.ports[1]['bind-port']}")
    press(page, "Join")
    expect(page.locator("#join .error")).to_contain_text("is named node2")
    expect(page.locator("#notice")).to_be_empty()
    forget_refusals(console, 409)
