# SPDX-License-Identifier: Apache-2.0
"""The black and white list."""

import pytest
import yaml

from harness.auth.deployment import ACCEPTED, BAD_LOGIN, LIST, NOT_AUTHORIZED, UNAVAILABLE, killed, may_publish
from harness.auth.sources import BOTH, DENY, READ, WRITE, sample
from harness.waiting import await_fact


def test_the_first_matching_entry_decides_a_login_before_the_source(open_site):
    entries = [
        {"client": "stolen-*"},
        {"client": "kiosk", "username": "guest", "allow": True},
        {"remote": "127.0.0.2:*", "username": "*", "allow": True},
        {"remote": "127.0.0.3:*", "allow": False},
    ]
    site = open_site(blacklist={"auth": entries})
    ann = site.user()
    reason, line = site.cause(ann, "stolen-1")
    assert reason == BAD_LOGIN and "line 2 of the black and white list" in line
    assert site.login(ann, "stolen-") == ACCEPTED
    assert site.login(("guest", None), "kiosk") == ACCEPTED
    assert site.login(("other", None), "kiosk") == BAD_LOGIN
    assert site.login((None, None), source="127.0.0.2") == ACCEPTED
    assert site.login((None, None), "stolen-2", source="127.0.0.2") == BAD_LOGIN
    assert site.login(ann, source="127.0.0.3") == BAD_LOGIN


@pytest.mark.parametrize(
    ("remote", "inside", "outside"),
    [
        ("127.*.9.9:*", "127.5.9.9", "127.5.9.8"),
        ("127.8.0.0/16", "127.8.3.4", "127.9.0.1"),
        ("127.0.0.2", "127.0.0.2", "127.0.0.20"),
    ],
)
def test_an_address_matches_as_written(open_site, remote, inside, outside):
    site = open_site(blacklist={"auth": [{"remote": remote, "client": "kiosk", "allow": True}, {"remote": remote}]})
    ann = site.user()
    assert [site.login(("guest", None), "kiosk", source=each) for each in (inside, outside)] == [ACCEPTED, BAD_LOGIN]
    assert [site.login(ann, source=each) for each in (inside, outside)] == [BAD_LOGIN, ACCEPTED]


def test_a_star_may_stand_anywhere_in_a_name(open_site):
    site = open_site(blacklist={"auth": [{"client": "*-stolen"}, {"client": "van-*-lost"}]})
    ann, ids = site.user(), ("7-stolen", "van-7-lost", "7-stolen-back", "van-7")
    assert [site.login(ann, each) for each in ids] == [BAD_LOGIN, BAD_LOGIN, ACCEPTED, ACCEPTED]


def test_an_entry_that_could_only_admit_nobody_is_a_warning(open_site):
    site = open_site(blacklist={"auth": [{"remote": "localhost:*", "allow": True}], "acl": [{"remote": "localhost:*"}]})
    site.broker.await_line("WARN", "localhost:*", "can match no client")
    assert site.login(("guest", None)) == BAD_LOGIN
    assert not may_publish(site.connect(site.user()), "t")


def test_rules_fall_through_the_entries_to_the_source(open_site):
    entries = [
        {"username": "root"},
        {"client": "press-*", "filters": {"plant/#": READ, "plant/%c/#": WRITE}},
        {"filters": {"plant/#": DENY, "lobby": WRITE}},
    ]
    site = open_site(blacklist={"acl": entries})
    ann, root = site.user({"plant/#": BOTH, "own": WRITE}), site.user(name="root")
    topics = ("plant/press-1/a", "plant/other", "lobby", "own", "other")
    for client, expected in [
        (site.connect(root), [True, True, True, True, True]),
        (site.connect(ann, "press-1"), [True, False, True, True, False]),
        (site.connect(ann), [False, False, True, True, False]),
    ]:
        assert [may_publish(client, topic) for topic in topics] == expected


def test_a_deny_covers_the_topics_below_it(open_site):
    site = open_site(blacklist={"acl": [{"filters": {"secret": DENY}}]})
    ann = site.connect(site.user({"#": BOTH}))
    assert [may_publish(ann, topic) for topic in ("secret/x", "secrets")] == [False, True]


def test_the_sample_keeps_sys_for_ops(open_site):
    site = open_site(blacklist=sample("blacklist"))
    assert site.connect(site.user(name="ops")).subscribe("$SYS/#") == [0]
    assert site.connect(site.user({"#": BOTH})).subscribe("$SYS/#", "a") == [NOT_AUTHORIZED, 0]


def test_a_part_whose_mode_is_0_is_not_asked(open_site):
    site = open_site(more={"auth-mode": 0, "acl-mode": 0}, blacklist={"auth": [{"client": "*"}], "acl": [{"filters": {"#": 0}}]})
    assert may_publish(site.connect(("anybody", "")), "t")


def test_a_client_that_the_list_decides_alone_needs_no_source(open_site, sources):
    entries = {"auth": [{"username": "ops", "allow": True}], "acl": [{"username": "ops", "filters": {"#": READ}}]}
    site = open_site(sources("http"), blacklist=entries)
    with killed(site.source.server):
        assert (site.login(("ops", None)), site.login(("ann", "pw"))) == (ACCEPTED, UNAVAILABLE)


def test_sighup_applies_a_new_list_and_keeps_the_old_one_if_the_new_one_is_bad(open_site):
    site = open_site(blacklist={})
    ann = site.user({"#": BOTH})
    stolen, other = site.connect(ann, "stolen"), site.connect(ann)
    site.list.write_text(yaml.safe_dump({"auth": [{"client": "stolen"}], "acl": [{"filters": {"closed": DENY}}]}))
    assert "read again" in site.reload(LIST)
    assert stolen.await_closed() == NOT_AUTHORIZED
    await_fact(lambda: not may_publish(other, "closed"), "the new rule applies")

    site.list.write_text("auth:\n  - {client: stolen, alow: true}\n")
    assert "list.yml:2" in site.reload(LIST)
    assert site.login(ann, "stolen") == BAD_LOGIN
    assert may_publish(other, "open")


def test_a_client_that_only_the_list_admitted_goes_with_its_entry(open_site):
    site = open_site(blacklist={"auth": [{"client": "kiosk", "allow": True}]})
    kiosk = site.connect(("guest", None), "kiosk")
    site.list.write_text(yaml.safe_dump({"auth": []}))
    assert "read again" in site.reload(LIST)
    assert kiosk.await_closed() == NOT_AUTHORIZED
