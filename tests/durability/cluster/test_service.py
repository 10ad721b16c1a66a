# SPDX-License-Identifier: Apache-2.0
"""A node under a service manager."""

import os
import signal
import threading

from harness.cluster import Cluster


def test_a_node_that_waits_for_its_cluster_asks_for_time_and_then_lets_the_boot_end(tmp_path, manager):
    cluster = Cluster(1, directory=tmp_path)
    cluster.kill()
    cluster.settings["env"] = {"NOTIFY_SOCKET": manager.path}
    late = threading.Thread(target=lambda: cluster.nodes.append(cluster.spawn(1)))
    late.start()
    # the store is open in a moment, so it is the cluster that it waits for
    assert (heard := manager.hear()) == {"EXTEND_TIMEOUT_USEC": "60000000", "STATUS": "starting"}
    while heard["STATUS"] == "starting":
        heard = manager.hear()
    assert heard["READY"] == "1" and heard["STATUS"].startswith("not serving, waiting for its cluster: no cluster found")
    # with its files read again it serves no more than before
    os.kill(manager.pid, signal.SIGHUP)
    cluster.settings.clear()
    cluster.nodes[0] = cluster.spawn(0)
    while (heard := manager.hear())["STATUS"].startswith("not serving"):
        pass
    assert heard == {"READY": "1", "STATUS": "serving"}
    late.join()
    cluster.stop()
