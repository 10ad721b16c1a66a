# SPDX-License-Identifier: Apache-2.0
"""An operator creates a tenant, sets its quotas, looks at its clients, and deletes it."""

from playwright.sync_api import expect

from dashboard.steps import confirm, fill, first_login, press, row, visit
from tenants.site import ADMINISTRATIVE_ACTION, QUOTA_EXCEEDED, Clients, listeners


def test_a_tenant_from_its_creation_to_its_deletion(page, spawn):
    node = spawn(listeners=listeners())
    visit(page, first_login(page, [node]), "tenants")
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
        expect(page.locator("#tenant")).to_contain_text("acme")
        expect(page.get_by_role("link", name="outsider")).to_have_count(0)
        page.get_by_role("link", name="device").click()
        expect(page.locator("#tenant")).to_contain_text("acme")
        page.get_by_role("link", name="Retained").click()
        expect(page.get_by_role("row").filter(has_text="kept")).to_be_visible()
        page.get_by_role("link", name="Tenants").click()
        confirm(page, acme, "Suspend")
        device.expect_refused(ADMINISTRATIVE_ACTION)
        expect(acme).to_contain_text("Suspended")
        confirm(page, acme, "Delete")
        expect(page.get_by_text("There are no tenants.")).to_be_visible()
    page.close()
