# SPDX-License-Identifier: Apache-2.0
"""Delayed messages outlast a rolling upgrade from the latest release, and a rollback."""

import pytest

from harness import V5
from harness.sessions import resumed, sleeper
from harness.traffic.delayed import await_waiting, listed, offer
from releases.upgrade.test_outputs import replace

pytestmark = pytest.mark.full

LONG_SECONDS = 3600


def test_they_are_taken_and_published_at_each_step_of_a_rolling_upgrade(new_site, previous):
    site = new_site(3, program=previous)
    name, expected = sleeper(site.nodes[0], "job"), []
    for step in site.places:
        for place in site.places:
            expected.append(payload := b"%d-%d" % (step, place))
            assert offer(site.client(place), [(2, "job", payload), (LONG_SECONDS, "job", b"late")]) == [0, 0]
        replace(site, step)
    await_waiting(site, len(expected))
    subscriber, missing = resumed(site.nodes[0], V5, name), set(expected)
    while missing:
        payload = subscriber.expect_message().payload
        assert payload in expected
        missing.discard(payload)


def restart(site, program):
    site.nodes[0].stop()
    site.program = program
    site.start(0)


@pytest.mark.parametrize("goes_back", [False, True], ids=["upgrade", "rollback"])
def test_each_release_publishes_what_the_other_has_stored(new_site, previous, goes_back):
    first, second = (None, previous) if goes_back else (previous, None)
    site = new_site(1, program=first)
    name = sleeper(site.nodes[0], "job")
    assert offer(site.client(), [(3, "job", b"kept")]) == [0]
    restart(site, second)
    assert resumed(site.nodes[0], V5, name).expect_message().payload == b"kept"


def test_a_ban_drops_what_the_latest_release_has_stored_and_that_release_still_starts(new_site, previous):
    site = new_site(1, program=previous)
    for name in ("banned", "other"):
        assert offer(site.client(name=name), [(LONG_SECONDS, "job", b"late")]) == [0]
    restart(site, None)
    site.api().post("/api/v1/mqtt/blacklist/banned")
    await_waiting(site, 1)
    restart(site, previous)
    assert [row["client_id"] for row in listed(site)] == ["other"]
    assert site.api().get("/api/v1/mqtt/blacklist") == ["banned"]
