# SPDX-License-Identifier: Apache-2.0
"""An operator creates a tenant, sets its quotas, looks at its clients, and deletes it."""

import contextlib

import pytest
import yaml
from playwright.sync_api import expect

from harness.http import Api
from harness.servers.sink_databases import Version2
from harness.tenants import ADMINISTRATIVE_ACTION, QUOTA_EXCEEDED, Clients, listeners, put
from operations.dashboard.steps import confirm, fill, first_login, forget_refusals, press, row, visit


def test_a_tenant_from_its_creation_to_its_deletion(page, spawn):
    node = spawn(listeners=listeners())
    visit(page, first_login(page, [node], health="the tenant acme, which does not exist"), "tenants")
    expect(page.get_by_text("There are no tenants.")).to_be_visible()
    fill(page, Name="acme")
    press(page, "Add tenant")
    acme = row(page, "Tenants", "acme")
    press(acme, "Quotas")
    fill(page.get_by_role("dialog"), Connections="1")
    press(page.get_by_role("dialog"), "Save")
    expect(acme).to_contain_text("0 of 1")
    with Clients() as clients:
        device = clients.connect(node, "acme", "device")
        device.publish("kept", b"x", qos=1, retain=True)
        clients.connect(node, None, "outsider")
        assert clients.attempt(node, "acme", "second").connack.reason == QUOTA_EXCEEDED
        acme.get_by_role("link", name="acme").click()
        expect(page.locator("#tenant")).to_have_value("acme")
        expect(page.get_by_role("link", name="device")).to_be_visible()
        page.locator("#tenant").select_option("No tenant")
        expect(page.get_by_role("link", name="outsider")).to_be_visible()
        expect(page.get_by_text("These are the clients without a tenant.")).to_be_visible()
        page.locator("#tenant").select_option("acme")
        expect(page.get_by_role("link", name="device")).to_be_visible()
        expect(page.get_by_role("link", name="outsider")).to_have_count(0)
        page.get_by_role("link", name="device").click()
        expect(page.locator("#tenant")).to_have_value("acme")
        page.get_by_role("link", name="Retained").click()
        expect(page.get_by_role("row").filter(has_text="kept")).to_be_visible()
        page.get_by_role("link", name="Tenants").click()
        confirm(page, acme, "Suspend")
        device.expect_refused(ADMINISTRATIVE_ACTION)
        expect(acme).to_contain_text("Suspended")
        confirm(page, acme, "Delete")
        expect(page.get_by_text("There are no tenants.")).to_be_visible()
    page.close()


def test_adding_replaces_no_tenant_and_saving_brings_none_back(page, spawn, console):
    node = spawn()
    visit(page, first_login(page, [node]), "tenants")
    expect(page.get_by_text("There are no tenants.")).to_be_visible()
    put(node, "acme", connections=7)
    fill(page, Name="acme")
    press(page, "Add tenant")
    expect(page.locator("#add-tenant .error")).to_contain_text("exists")
    acme, dialog = row(page, "Tenants", "acme"), page.get_by_role("dialog")
    expect(acme).to_contain_text("0 of 7")
    press(acme, "Quotas")
    Api(node).delete("/api/v1/tenants/acme")
    press(dialog, "Save")
    expect(dialog.get_by_role("alert")).to_contain_text("acme")
    expect(page.locator("#notice")).to_be_empty()
    assert Api(node).get("/api/v1/tenants")["items"] == []
    page.close()
    forget_refusals(console, 412)


def test_the_use_of_every_quota_is_shown(page, spawn):
    node = spawn(listeners=listeners())
    quotas = put(node, "acme", subscriptions=5, bytes_per_second=2048)["quotas"]
    with Clients() as clients:
        clients.connect(node, "acme", "device").subscribe("a")
        visit(page, first_login(page, [node], health="the tenant bolt, which does not exist"), "tenants")
        acme = row(page, "Tenants", "acme")
        for use in ("1 of 5", "0 B of 2 KiB"):
            expect(acme.get_by_role("cell", name=use, exact=True)).to_be_visible()
        for quota in quotas:
            expect(page.locator(f"th[data-column={quota}]")).to_be_visible()
        page.set_viewport_size({"width": 375, "height": 700})
        press(acme, "Quotas")
        expect(page.get_by_role("dialog").locator("div", has_text="Subscriptions")).to_contain_text("In use: 1")
    page.close()


@pytest.mark.full
def test_the_dead_letters_of_one_tenant_are_shown_and_deleted(page, spawn):
    with contextlib.closing(Version2()) as server:
        server.answer = lambda _: (204, None, {})
        node = spawn(listeners=listeners(), conf=yaml.safe_dump({"sinks": [server.sink(tenant="*")]}))
        visit(page, first_login(page, [node], health="the tenant acme, which does not exist"), "tenants")
        with Clients() as clients:
            for name in ("acme", "bolt"):
                fill(page, Name=name)
                press(page, "Add tenant")
                expect(row(page, "Tenants", name)).to_be_visible()
                clients.connect(node, name, "device").publish("plant/a", f"text of {name}".encode(), qos=1)
        visit(page, node, "dead-letters")
        expect(row(page, "Letters", "plant/a")).to_have_count(2)
        page.locator("#tenant").select_option("acme")
        page.wait_for_url("**/dead-letters?tenant=acme")
        expect(row(page, "Letters", "plant/a")).to_contain_text(["text of acme"])
        confirm(page, row(page, "Sources", "sink/readings"), "Delete")
        expect(page.get_by_text("There is no dead letter.")).to_be_visible()
        page.locator("#tenant").select_option("Any")
        expect(row(page, "Letters", "plant/a")).to_contain_text(["text of bolt"])
        page.close()


def test_a_new_user_is_put_into_the_chosen_tenant(page, spawn, tmp_path):
    users = tmp_path / "users.yml"
    users.write_text("password-hash: 0\nusers:\n  device: {password: secret}\n")
    node = spawn(conf=f"auth: {{way: 1, datasource: 5, conf-path: {users}}}")
    visit(page, first_login(page, [node]), "tenants")
    fill(page, Name="acme")
    press(page, "Add tenant")
    expect(row(page, "Tenants", "acme")).to_be_visible()
    visit(page, node, "auth")
    form = page.locator("#add-user")
    for name, tenant, shown in (("pump", "acme", "acme"), ("valve", "No tenant", "")):
        fill(form, Username=name, Password="its password")
        form.get_by_label("Tenant").select_option(tenant)
        press(form, "Add user")
        expect(row(page, "MQTT users", name).get_by_role("cell").nth(1)).to_have_text(shown)
    page.locator("#tenant").select_option("acme")
    expect(form.get_by_role("option")).to_have_text(["acme"])
    expect(row(page, "MQTT users", "Allowed")).to_contain_text(["pump"])
    expect(row(page, "MQTT users", "Allowed")).to_have_count(1)
    page.close()
