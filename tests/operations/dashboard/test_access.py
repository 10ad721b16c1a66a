# SPDX-License-Identifier: Apache-2.0
"""Users, rules and bans: a page changes what it names, and reports what is true afterwards."""

import contextlib
import re

import pytest
from playwright.sync_api import expect

from harness import login
from harness.auth.deployment import ACCEPTED, Deployment, User, may_publish
from harness.auth.sources import BOTH, READ, SOURCES, UsersFile
from harness.waiting import await_fact
from operations.dashboard.steps import confirm, fill, forget_refusals, press, row, visit
from operations.dashboard.tree import log_in, operators

ADMINISTRATIVE_ACTION, BANNED = 0x98, 0x8A
BANS = "/api/v1/bans"


@pytest.fixture
def site(request, page, tmp_path):
    """A broker at which the page has logged in. Its users are in a file, or in the source that the parameter names."""
    kind = getattr(request, "param", "file")
    with contextlib.closing(UsersFile() if kind == "file" else SOURCES[kind](tmp_path)) as source:
        if kind == "postgresql":
            source.server.allow_changes()
        with contextlib.closing(Deployment(tmp_path, source, **operators(tmp_path))) as site:
            log_in(page, site.broker)
            yield site
            page.close()


@pytest.fixture
def api(site):
    return login.log_in(site.broker, "ann")


def add_user(page, user):
    fill(page, Username=user.name, Password=user.password)
    press(page, "Add user")


def show_rules(page, name):
    fill(page, Rules_of=name)
    press(page, "Show rules")
    expect(page.get_by_role("heading", name=f"New rule for {name}")).to_be_visible()


def add_ban(page, value, duration="Until it is lifted"):
    fill(page, Value=value)
    press(page, "Add ban")
    page.get_by_label("Duration").select_option(duration)
    press(page.get_by_role("dialog"), "Ban")


@pytest.mark.full
@pytest.mark.parametrize("site", ["file", "redis", "postgresql"], indirect=True)
def test_users_and_rules_are_added_changed_and_deleted(page, site, api, console):
    pump, valve = User("pump", "first password"), site.user({"valves/#": BOTH}, name="valve")
    dialog, notice = page.get_by_role("dialog"), page.locator("#notice")
    visit(page, site.broker, "auth")
    add_user(page, pump)
    expect(notice).to_have_text("Added pump")
    assert site.login(pump) == ACCEPTED

    # The page has not seen this user yet.
    api.post("/api/v1/auth/users", {"username": "fan", "password": "its own", "allow": True, "hashed": False})
    add_user(page, User("fan", "another"))
    expect(page.locator("#add-user .error")).to_contain_text("exists")
    assert site.login(User("fan", "its own")) == ACCEPTED

    press(row(page, "MQTT users", "fan"), "Set password")
    api.delete("/api/v1/auth/users/fan")
    fill(dialog, New_password="too late")
    press(dialog, "Set password")
    expect(dialog.get_by_role("alert")).not_to_be_empty()
    press(dialog, "Cancel")
    assert site.login(User("fan", "too late")) != ACCEPTED

    pump = User("pump", "second password")
    press(row(page, "MQTT users", "pump"), "Set password")
    fill(dialog, New_password=pump.password)
    press(dialog, "Set password")
    expect(notice).to_have_text("Saved pump")
    confirm(page, row(page, "MQTT users", "pump"), "Block")
    assert site.login(pump) != ACCEPTED
    confirm(page, row(page, "MQTT users", "pump"), "Allow")

    visit(page, site.broker, "acl?user=valve")
    expect(row(page, "Rules", "valves/#")).to_be_visible()
    show_rules(page, "pump")
    expect(row(page, "Rules", "valves/#")).to_have_count(0)
    fill(page, Filter="pumps/#")
    press(page, "Add rule")
    expect(row(page, "Rules", "pumps/#")).to_be_visible()
    client = site.connect(pump)
    assert may_publish(client, "pumps/1")
    assert not may_publish(site.connect(valve), "pumps/1")
    confirm(page, row(page, "Rules", "pumps/#"), "Delete")
    await_fact(lambda: not may_publish(client, "pumps/1"), "the rule is gone")

    visit(page, site.broker, "auth")
    confirm(page, row(page, "MQTT users", "pump"), "Delete")
    assert site.login(pump) != ACCEPTED
    forget_refusals(console, 404, 412)


def test_show_rules_shows_and_edits_the_typed_user(page, site, api):
    site.user({"valves/#": BOTH}, name="valve")
    site.user({"pumps/#": READ}, name="pump")
    visit(page, site.broker, "acl?user=valve")
    expect(row(page, "Rules", "valves/#")).to_be_visible()
    show_rules(page, "pump")
    expect(row(page, "Rules", "/#")).to_contain_text(["pumps/#"])
    fill(page, Filter="alarms/#")
    press(page, "Add rule")
    expect(page.locator("#notice")).to_have_text("Saved alarms/# for pump")
    assert [rule["topic"] for rule in api.get("/api/v1/auth/users/valve/acl")] == ["valves/#"]


def test_check_says_what_the_broker_would_do(page, site, api):
    site.user({"#": BOTH, "$SYS/#": BOTH}, name="pump")
    visit(page, site.broker, "acl")

    def expect_verdict(topic, verdict):
        fill(page, Username="pump", Topic=topic)
        press(page, "Check")
        expect(page.locator("#verdict")).to_contain_text(re.compile(verdict))

    expect_verdict("$SYS/x", r"^Denied\. Only the broker publishes")
    expect_verdict("plant/x", "^Allowed")
    api.post(BANS, {"kind": "username", "value": "pump"})
    expect_verdict("plant/x", r"^Denied\..*ban")


def test_a_ban_of_a_pasted_id_hits_the_client_and_replaces_no_other_ban(page, site, api, console):
    client = site.connect(site.user(), "pump-1")
    visit(page, site.broker, "bans")
    add_ban(page, "pump-1 ")
    expect(page.locator("#notice")).to_have_text("pump-1 is banned.")
    assert client.await_closed() == ADMINISTRATIVE_ACTION
    add_ban(page, "pump-1", "10 minutes")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("ban")
    assert [(ban["value"], ban["expires_at"]) for ban in api.get(BANS)["items"]] == [("pump-1", None)]
    forget_refusals(console, 412)


def test_the_ban_of_an_id_that_ends_with_a_space_says_whom_it_misses(page, site):
    visit(page, site.broker, "clients?id=pump-1%20")
    press(page, "Ban")
    press(page.get_by_role("dialog"), "Ban")
    expect(page.get_by_role("dialog", name="The ban may miss a client")).to_contain_text('"pump-1" is not banned')


def test_lifting_one_of_two_bans_names_the_other(page, site, api):
    user = site.user(name="pumps")
    site.connect(user, "pump-1")
    api.post(BANS, {"kind": "client_id", "value": "pump-1"})
    api.post(BANS, {"kind": "username", "value": "pumps"})
    assert site.login(user, "pump-1") == BANNED
    visit(page, site.broker, "bans")
    press(row(page, "Bans", "pump-1"), "Lift ban")
    press(page.get_by_role("dialog"), "Lift ban")
    page.get_by_role("dialog", name="Another ban still holds").get_by_role("link", name="pumps").click()
    page.wait_for_url("**/bans?search=pumps")
    confirm(page, row(page, "Bans", "pumps"), "Lift ban")
    expect(page.locator("#notice")).to_have_text("pumps is no longer banned.")
    assert site.login(user, "pump-1") == ACCEPTED


@pytest.mark.full
def test_a_diagnosis_has_a_time_and_links_to_the_page_that_mends_it(page, site):
    client = site.connect(site.user({"plant/#": READ}, name="pumps"), "pump-1")
    assert not may_publish(client, "plant/pump")
    visit(page, site.broker, "clients?id=pumps")
    diagnosis = page.get_by_role("region", name="Diagnosis")
    diagnosis.get_by_role("listitem").filter(has_text="pump-1").get_by_role("link").click()
    refusal = diagnosis.get_by_role("listitem").filter(has_text="1 published message refused")
    expect(refusal).to_contain_text("plant/#")
    expect(refusal.locator("time")).to_be_visible()
    expect(diagnosis).not_to_contain_text("ctl")

    refusal.get_by_role("link", name="Access rules").click()
    expect(page.locator("#verdict")).to_contain_text("Denied. The deciding rule is plant/#")
    fill(page, Filter="plant/#")
    press(page, "Add rule")
    expect(row(page, "Rules", "plant/#")).to_contain_text("Read and write")
    visit(page, site.broker, "clients?id=pump-1")
    expect(refusal).to_have_class("idle")
    expect(page.get_by_role("main")).not_to_contain_text("plant/#")
