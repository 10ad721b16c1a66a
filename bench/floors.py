# SPDX-License-Identifier: Apache-2.0
"""Runs the bare programs of `corqtt-bench`, which do only work that no broker can avoid."""

import json
import os
import subprocess
from collections.abc import Sequence

# Paths for `corqtt-bench hops`, whose help has their form. This one is for a request that a shard answers itself.
ANSWERED = "s0"
# An entry of the main Raft from a follower: all three logs at once, then the answer beside both followers' commit notices.
# It needs two of the logs, and ends at `l0`.
AGREED = "s0,l0,l1 then l1,d1,l1 l1,l0,d0,l0,l1 l1,l2,d2,l2,l1 then l1,l0 l1,l0,l1 l1,l2,l1"
# Both peers confirm that their shards have a route.
SETTLED = "l0,l1,s1,l1,l0 l0,l2,s2,l2,l0 then l0,s0"


def bare(*words: object, prefix: Sequence[str] = (), **flags: object) -> dict[str, float]:
    """The figures of `corqtt-bench WORDS --FLAG=VALUE`."""
    command = [*prefix, os.environ["CORQTT_BENCH"], *map(str, words), *(f"--{name}={value}" for name, value in flags.items())]
    return json.loads(subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=True).stdout)
