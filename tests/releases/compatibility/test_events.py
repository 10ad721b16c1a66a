# SPDX-License-Identifier: Apache-2.0
"""Stored ledgers and buffers of events open in this build."""

import contextlib

import pytest

from harness.outputs.presence import until
from harness.releases.archives import BEFORE_0_7, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, unpack
from harness.servers.receiver import Receiver
from releases.compatibility.events import ARCHIVE, KINDS, STORE, STORY, running


@pytest.mark.parametrize("kind", KINDS)
@each_release(ARCHIVE, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_the_buffer_is_sent_and_the_ledgers_clients_are_reported(release, kind, tmp_path):
    folder, store = unpack(release / ARCHIVE, tmp_path / "data"), "memory" if release in BEFORE_0_7 else STORE
    with contextlib.closing(Receiver().open()) as receiver, running(folder, kind, receiver, store):

        def events_of(name):
            return [event for event in receiver.events if event["clientid"] == name][: len(STORY)]

        for name, reason in (("early", "node_down"), ("gone", "tcp_closed"), ("late", "node_down")):
            until(lambda name=name: [event["event"] for event in events_of(name)] == STORY, f"the events of {name} have come")
            came, subscribed, published, _, went = events_of(name)
            assert (came["proto_ver"], subscribed["topic"], published["payload"]) == (5, "a/#", name)
            assert (went["reason"], went["username"], went["peername"]) == (reason, "ann", came["peername"])
            assert went["sequence"] == came["sequence"] + 1
