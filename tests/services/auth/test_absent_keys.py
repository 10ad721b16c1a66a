# SPDX-License-Identifier: Apache-2.0
"""An absent key never turns off a check that the settings have begun to configure."""

import pytest
import yaml

from harness import certificates
from harness.auth.deployment import NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH
from harness.command_line import check

MODES = {"auth-mode": 1, "acl-mode": 1}
LOGINS, RULES = {"auth-url": "http://127.0.0.1:9/auth"}, {"acl-url": "http://127.0.0.1:9/acl"}
DSN = {"schema": "mqtt", "login-name": "corqtt"}
OF_MODE, OF_TENANT = ("username", "anonymous"), ("true", "false")


@pytest.fixture
def report(tmp_path):
    def run(kind, keys, **auth):
        (tmp_path / "source.yml").write_text(yaml.safe_dump(keys))
        (tmp_path / "c.yml").write_text(yaml.safe_dump({"auth": {"way": 1, "datasource": kind, "conf-path": "source.yml", **auth}}))
        return check(tmp_path, "--conf=c.yml")

    return run


@pytest.mark.parametrize(
    ("kind", "keys", "absent", "choices"),
    [
        ("http", {"acl-mode": 1} | LOGINS | RULES, "auth-mode", OF_MODE),
        ("http", {"auth-mode": 1} | LOGINS | RULES, "acl-mode", OF_MODE),
        ("http", {"auth-mode": 1, "anonymous-acl": {"a": 1}} | LOGINS, "acl-mode", OF_MODE),
        ("http", {"auth-mode": 1, "tenant-field": "org"} | LOGINS, "require-tenant", OF_TENANT),
        ("redis", {"acl-mode": 1}, "auth-mode", OF_MODE),
        ("redis", {"auth-mode": 1}, "acl-mode", OF_MODE),
        ("redis", MODES | {"tenant-field": "org"}, "require-tenant", OF_TENANT),
        ("redis", MODES | {"hash-key": "pepper"}, "password-hash", ("HMAC", "plain text")),
        ("mysql", {"acl-mode": 1, "dsn": DSN}, "auth-mode", OF_MODE),
        ("postgresql", {"auth-mode": 1, "dsn": DSN}, "acl-mode", OF_MODE),
        ("postgresql", MODES | {"dsn": DSN, "auth": {"tenant-column": "org"}}, "require-tenant", OF_TENANT),
    ],
)
def test_the_start_fails_and_names_the_key_with_both_choices(report, kind, keys, absent, choices):
    status, text = report(kind, keys)
    assert status == 1 and all(part in text for part in ("source.yml", absent, "is required", *choices)), text
    assert report(kind, keys | {absent: False if choices == OF_TENANT else 0})[0] == 0


@pytest.mark.parametrize("kind", ["mysql", "postgresql"])
def test_an_authority_needs_a_mode_that_says_whether_it_is_used(report, kind):
    dsn = DSN | {"sslrootcert": str(certificates.authority().ca)}
    status, text = report(kind, MODES | {"dsn": dsn})
    assert status == 1 and all(part in text for part in ("sslmode is required", "verify-full", "prefer")), text
    assert report(kind, MODES | {"dsn": dsn | {"sslmode": "prefer"}})[0] == 0


def test_a_service_needs_no_rules_unless_the_list_has_some(report, tmp_path):
    (tmp_path / "list.yml").write_text("acl: [{filters: {secret: deny}}]")
    keys, with_list = {"auth-mode": 1} | LOGINS, {"blacklist-path": "list.yml"}
    assert report("http", keys)[0] == 0
    status, text = report("http", keys, **with_list)
    assert status == 1 and "acl-mode is required" in text, text
    assert report("http", keys | {"acl-mode": 0}, **with_list)[0] == 0


def test_a_reload_keeps_the_rules_of_a_service_whose_keys_are_gone(open_site, sources):
    site = open_site(sources("http"))
    client = site.connect(site.user({"a": BOTH}))
    keys = yaml.safe_load(site.file.read_text())
    site.file.write_text(yaml.safe_dump(keys | {"acl-mode": None, "acl-url": None}))
    assert "acl-mode is gone" in site.reload()
    assert not may_publish(client, "b")


def test_a_reload_keeps_require_tenant_if_the_key_is_gone(open_site):
    site = open_site(more={"require-tenant": True})
    ann, text = site.user(), site.file.read_text()
    site.file.write_text(text.replace("require-tenant: true\n", ""))
    assert "require-tenant is gone" in site.reload()
    assert site.login(ann) == NOT_AUTHORIZED
    site.file.write_text(text.replace("require-tenant: true", "require-tenant: false"))
    assert "read again" in site.reload()
