# SPDX-License-Identifier: Apache-2.0
"""A device comes back as another user, after the owner of its session was deleted."""

import contextlib

import pytest

from harness import V5, unique
from harness.auth.deployment import ACCEPTED, NOT_AUTHORIZED, UNAVAILABLE, killed
from harness.auth.nodes import Nodes
from harness.auth.sources import BOTH, each
from harness.sessions import attempt, leave
from harness.wire import persistent, properties, will_of

ALL = {"#": BOTH}
CLEAN_START = {**persistent(V5), "clean": True}


def opened(stack, site, user, client_id, **settings):
    wire, connack = attempt(site.broker, V5, client_id, username=user.name, password=user.password.encode(), **settings)
    return stack.enter_context(contextlib.closing(wire)), connack


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize("name", each("redis", "postgresql", "users"))
def test_clean_start_replaces_the_session_of_a_deleted_user(sources, open_site, name, is_connected):
    site = open_site(sources(name))
    old, new, device = site.user(ALL), site.user(ALL), unique("c")
    with contextlib.ExitStack() as stack:
        watcher, _ = opened(stack, site, new, unique("c"))
        watcher.subscribe("will", 1)
        will = will_of(V5, "will", b"gone", properties(will_delay=0 if is_connected else 500))
        wire, _ = opened(stack, site, old, device, will=will)
        wire.subscribe("queued", 1)
        if not is_connected:
            wire.close()
        watcher.publish("queued", b"for the old user", qos=1)
        assert site.login(new, device) == NOT_AUTHORIZED

        site.delete(old)
        assert opened(stack, site, new, device)[1].reason == NOT_AUTHORIZED
        wire, connack = opened(stack, site, new, device, **CLEAN_START)
        assert (connack.reason, connack.resumed) == (ACCEPTED, False)
        assert watcher.expect_message().payload == b"gone"
        leave(wire)
        wire, connack = opened(stack, site, new, device)
        assert connack.resumed
        wire.expect_alive()


def test_a_user_who_is_barred_or_needs_no_account_keeps_the_session(open_site):
    site = open_site(blacklist={"auth": [{"username": "listed", "allow": True}]})
    barred, new = site.user(ALL), site.user(ALL)
    with contextlib.ExitStack() as stack:
        for user in (barred, barred._replace(name="listed")):
            leave(opened(stack, site, user, user.name)[0])
    site.user(ALL, name=barred.name, allow=False)
    assert [site.login(new, client_id) for client_id in (barred.name, "listed")] == [NOT_AUTHORIZED] * 2


@pytest.mark.parametrize(("name", "expected"), [("http", NOT_AUTHORIZED), ("redis", UNAVAILABLE)])
def test_only_a_definite_answer_replaces_a_session(sources, open_site, name, expected):
    site = open_site(sources(name))
    old, new, device = site.user(ALL), site.user(ALL), unique("c")
    with contextlib.ExitStack() as stack:
        leave(opened(stack, site, old, device)[0])
        site.delete(old)
        assert site.login(new) == ACCEPTED
        if name == "redis":
            stack.enter_context(killed(site.source.server))
        assert site.login(new, device) == expected


def test_any_node_replaces_the_session_of_a_deleted_user(tmp_path):
    with contextlib.closing(Nodes(tmp_path, {"old": "pw", "new": "pw"})) as nodes:

        def answer(place, name, device, **settings):
            wire, connack = nodes.connect(place, name, "pw", device, **settings)
            if connack.reason == ACCEPTED:
                leave(wire)
            wire.close()
            return connack.reason, connack.resumed

        for place, device in ((0, "here"), (0, "elsewhere"), (2, "stranded")):
            assert answer(place, "old", device) == (ACCEPTED, False)
            assert answer(1, "new", device, **CLEAN_START) == (NOT_AUTHORIZED, False)
        nodes.passwd(0, "old", "--delete")
        nodes.await_all("old", "pw", admit=False)
        nodes[2].stop()
        for place, device in ((0, "here"), (1, "elsewhere"), (1, "stranded")):
            assert answer(place, "new", device) == (NOT_AUTHORIZED, False)
            assert answer(place, "new", device, **CLEAN_START) == (ACCEPTED, False)
        nodes.start_again(2)
        for device in ("here", "elsewhere", "stranded"):
            assert answer(2, "new", device) == (ACCEPTED, True)
