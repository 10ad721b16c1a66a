# SPDX-License-Identifier: Apache-2.0
"""The will of a user who is removed or disabled is published if the user's last rules allow it."""

import pytest

from harness import V5
from harness.auth.deployment import NOT_AUTHORIZED
from harness.auth.nodes import USERS
from harness.auth.site import UsersSite
from harness.sessions import payloads_so_far
from harness.wire import properties, will_of

WAYS = {
    "deleted": lambda site, name: site.api().delete(f"{USERS}/{name}"),
    "disabled": lambda site, name: site.api().put(f"{USERS}/{name}", {"allow": False}),
    "edited": lambda site, name: site.edit(lambda content: content["users"].pop(name)),
}


@pytest.mark.parametrize(("size", "tenant"), [(1, None), (1, "acme"), pytest.param(3, None, marks=pytest.mark.full)])
def test_a_removed_users_device_shows_as_offline(tmp_path, size, tenant):
    users = {name: {"tenant": tenant} if tenant else {} for name in [*WAYS, "reader"]}
    with UsersSite(tmp_path / "site", size, users) as site:
        (reader := site.log_in(0, "reader", "reader", tenant)).subscribe("state/#", 1)
        for name, remove in WAYS.items():
            wires = []
            for level, secs in [("secret", 0), ("secret", 1), ("open", 0), ("open", 1)]:
                will = will_of(V5, f"state/{level}", f"{level} {secs}".encode(), properties(will_delay=secs))
                wires.append(site.log_in(-1, name, f"{name}-{level}-{secs}", tenant, will=will))
            site.api().post(f"{USERS}/{name}/acl", {"topic": "state/secret", "access": 0})
            for wire in wires:
                site.until(lambda of=wire: of.publish("state/secret", qos=1).reason == NOT_AUTHORIZED, "the rule applies")
            payloads_so_far(reader, site.log_in(-1, "reader", "marker", tenant), "state/marker", 1)
            remove(site, name)
            for wire in wires:
                wire.expect_refused(NOT_AUTHORIZED)
            assert sorted(reader.expect_message().payload for _ in range(2)) == [b"open 0", b"open 1"], name
            assert payloads_so_far(reader, site.log_in(-1, "reader", "marker", tenant), "state/marker", 1) == []
