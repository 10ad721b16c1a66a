#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# What a cluster of three on this machine does, in figures, and what faults do to it. Fails where a figure falls short.
#
#   scripts/cluster.sh figures     subscriptions and messages across nodes, another leader, nodes that join and start again
#   scripts/cluster.sh faults      nodes killed, stopped, cut off, with another time: tables, wills, clients (needs root)
#   scripts/cluster.sh keeping     numbered messages through each fault: what is lost, doubled or out of order (needs root)
#   scripts/cluster.sh handover    sessions with full queues that go from node to node, and one client id at all nodes in turn
#   scripts/cluster.sh speed       what shards, a cluster and a store cost, for one binary or several, beside goals and floors
#   scripts/cluster.sh sizing      what a client and a filter cost at a million filters, and what ten million clients need
#   scripts/cluster.sh overload    a paused node under load, a burst of large messages, a broadcast, a stalled disk: what clients notice
#   scripts/cluster.sh storm       reconnect storms, a node's death, restarts, slow disks and links, a rolling upgrade (needs root)
#   scripts/cluster.sh replicas    what three copies cost, a follower with a slow or full disk, a new copy of 5 GB (needs root)
#
# CORQTT_BIN and CORQTT_BENCH name binaries to take instead of building them. `--help` behind a word lists its flags.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

case ${1:-} in
  figures | faults | keeping | handover | speed | sizing | overload | storm | replicas) what=$1 ;;
  *)
    sed -n '4,16s/^# \?//p' "$0" >&2
    exit 2
    ;;
esac
shift

. scripts/python-packages.sh
. scripts/release-binaries.sh

release_binaries
export CORQTT_BIN CORQTT_BENCH
python_packages
ulimit -n "$(ulimit -Hn)"
export PYTHONPATH=$PWD/tests:$PWD/bench PYTHONDONTWRITEBYTECODE=1
exec "$VENV/bin/python" -m "cluster.$what" "$@"
