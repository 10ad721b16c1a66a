# SPDX-License-Identifier: Apache-2.0
"""What the tests of roles, imports and imposed client ids share."""

from harness.auth.sources import Settings
from harness.backup import url
from harness.ctl import Ctl

ROLES = {
    "pump": {"acl": {"plant/%c/#": "readwrite"}, "username-as-client-id": True},
    "reader": {"plant/#": "read"},
    "writer": {"plant/#": "write"},
}


def users_file(users, **more):
    """A source whose users have their names as passwords. `users` has the other keys of each."""
    return Settings(
        "file", {"password-hash": 0, "users": {name: {"password": name, **keys} for name, keys in users.items()}, **more}
    )


def login(name):
    return name, name


def ctl_of(site, operator, home):
    return Ctl(home, url(site.broker), "--token-file", operator.token_file)
