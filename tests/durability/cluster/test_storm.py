# SPDX-License-Identifier: Apache-2.0
"""A fleet that connects all at once."""

from harness import unique
from harness.faults.slow_disk import slow_disk
from harness.traffic.fleet import await_rest, wave

CLIENTS = 600


def test_a_storm_and_its_move_to_other_nodes_take_fewer_entries_than_clients(own_cluster, tmp_path):
    cluster = own_cluster(env=slow_disk(tmp_path, 10))
    names = [unique("c") for _ in range(CLIENTS)]
    before = await_rest(cluster)

    wave(cluster, names)
    connected = await_rest(cluster)
    assert connected - before < CLIENTS

    # unbatched, a move takes five entries
    present, _ = wave(cluster, names, shift=1)
    assert present == CLIENTS
    assert await_rest(cluster) - connected < CLIENTS
