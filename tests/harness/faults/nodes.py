# SPDX-License-Identifier: Apache-2.0
"""Chooses a node of three, and kills it, pauses it or cuts it off."""

import contextlib
import os
import signal
import time

from harness.cluster import get, place_of

PLACES = range(3)


def leader(cluster, place=0):
    with cluster.inside(place):
        name = get(cluster.nodes[place], "/readyz")[1]["leader"]
    return place_of(name)


def follower(cluster):
    return (leader(cluster) + 1) % 3


@contextlib.contextmanager
def killed(cluster, place):
    cluster.nodes[place].kill()
    yield
    with cluster.inside(place):
        cluster.nodes[place] = cluster.spawn(place)


@contextlib.contextmanager
def stopped(cluster, place, seconds):
    process = cluster.nodes[place].process
    process.send_signal(signal.SIGSTOP)
    # its other threads run on until one of them has taken the signal
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    began = time.monotonic()
    yield
    time.sleep(max(0, began + seconds - time.monotonic()))
    process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def cut_off(cluster, place, seconds, others=None):
    for other in PLACES if others is None else others:
        if other != place:
            cluster.network.cut(place, other)
    began = time.monotonic()
    yield
    time.sleep(max(0, began + seconds - time.monotonic()))
    cluster.network.heal()
