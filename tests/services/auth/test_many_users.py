# SPDX-License-Identifier: Apache-2.0
"""A users file with many entries, of which a change or a reload concerns only a few."""

import pytest

from harness.auth.deployment import ACCEPTED, BAD_LOGIN, may_publish
from harness.auth.nodes import USERS
from harness.auth.sources import Settings, passwd
from harness.waiting import await_fact
from services.auth.fleet_site import ctl_of, login
from services.auth.test_tenants import operator, tenant_site  # noqa: F401

# ruff: noqa: F811

ENTRIES = "".join(f"  # line {number}\n  u{number}:\n    password: u{number} # old\n    roles: [pump]\n" for number in range(9))
TEXT = f"password-hash: 0\nusers:\n{ENTRIES}roles:\n  pump:\n    plant/#: write\n"


@pytest.fixture
def site(tenant_site):
    site = tenant_site(Settings("file", {"password-hash": 0}))
    put(site, TEXT)
    return site


def put(site, text):
    site.file.write_text(text)
    site.reload()


def test_a_change_keeps_the_lines_of_all_other_users(site, operator, tmp_path):
    assert passwd(site.file, "u3", password="new").returncode == 0
    ctl_of(site, operator, tmp_path).run("users", "delete", "u5", "--yes")
    entry = '# old\n  "u3":\n    password: "new"\n    roles: ["pump"]'
    changed = TEXT.replace("u3:\n    password: u3 # old\n    roles: [pump]", entry)
    assert site.file.read_text() == changed.replace("  u5:\n    password: u5 # old\n    roles: [pump]\n", "")
    logins = [("u3", "new"), login("u4"), login("u3"), login("u5")]
    assert [site.login(each) for each in logins] == [ACCEPTED, ACCEPTED, BAD_LOGIN, BAD_LOGIN]


def test_an_unchanged_entry_follows_the_keys_beside_users(site):
    client = site.connect(login("u4"))
    assert may_publish(client, "plant/a")
    put(site, TEXT + "acl:\n  plant/a: deny\n")
    await_fact(lambda: not may_publish(client, "plant/a"), "the common rule applies")
    put(site, TEXT.replace("password-hash: 0", "password-hash: 4"))
    assert site.login(login("u4")) == BAD_LOGIN


def test_each_reload_names_the_line_of_a_doubtful_entry(site):
    text = TEXT.replace("u4 # old\n    roles: [pump]", "u4\n    roles: [pomp]").replace("plant/#:", "plant/#/a:")
    for _ in range(2):
        mark = site.broker.log_mark()
        put(site, text)
        site.broker.await_line(f"{site.file}:20: ", "pomp", since=mark)
        site.broker.await_line(f"{site.file}:41: ", "is not a topic filter", since=mark)


def test_the_api_lists_the_users_of_one_name(site):
    assert site.api.get(USERS, username="u4") == [{"username": "u4", "allow": True, "roles": ["pump"]}]
    assert site.api.get(USERS, username="u") == site.api.get(USERS, username="u4", tenant="acme") == []
