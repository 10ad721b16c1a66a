# SPDX-License-Identifier: Apache-2.0
"""After an early death, only the sessions that are asked for move. The others keep their messages until their turn."""

import contextlib

import pytest

from harness import V5, unique
from harness.cluster import await_equal_tables, client, running
from harness.faults.nodes import follower
from harness.sessions import ADOPTION_SECONDS, admitted, is_logged, payloads_so_far, resumed, sleeper

# no timeout can be the reason why a client is let in
PATIENT = {"dead-node-timeout": "300s", "holder-timeout": "300s"}


@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.full)])
def test_each_session_gets_every_message_once_whenever_its_client_returns(tmp_path, restarts):
    with running(tmp_path, store="fjall", cluster=dict(PATIENT)) as cluster:
        cluster.await_ready()
        place, topics, first = follower(cluster), unique("t/"), unique("c")
        later = [sleeper(cluster.nodes[place], f"{topics}/all") for _ in range(2)]
        connected, _ = admitted(cluster.nodes[place], V5, first)
        with contextlib.closing(connected), contextlib.closing(client(cluster.nodes[place - 1])) as publisher:
            connected.subscribe(f"{topics}/all", 2)
            cluster.await_copies()
            await_equal_tables(cluster)
            cluster.nodes[place].kill()
            sent = []
            for name, at in zip([first, *later], [place - 1, place - 2, place if restarts else place - 1], strict=True):
                sent.append(b"before %s" % name.encode())
                assert publisher.publish(f"{topics}/all", sent[-1], qos=2).reason == 0
                assert not is_logged(cluster, "all sessions of a dead node are adopted")
                if at == place:
                    cluster.bring_back(place)
                    cluster.await_ready(place, seconds=ADOPTION_SECONDS)
                with contextlib.closing(resumed(cluster.nodes[at], V5, name)) as wire:
                    assert [wire.expect_message().payload for _ in sent] == sent
                    wire.subscribe(f"{topics}/{name}", 2, amid_traffic=True)
                    assert payloads_so_far(wire, publisher, f"{topics}/{name}", 2) == []
