#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Starts a benchmark from bench/ or a long test from tests/: measure.sh NAME [FLAGS]. Without a name, lists the runs.
# backlog.sh, cluster.sh, crash.sh and soak.sh are links to this file. A link's name is the first word of NAME.
# The link bench.sh stands for the name one-core.

set -euo pipefail

# Name | Python module, or shell script below bench/ | needs, which `provide` explains | summary
readonly RUNS="\
access           | features/access.sh          | release                | the memory of idle clients with access rules; logins at Redis
backlog          | backlog                     | release files patience | backlogs far larger than memory-max, each figure beside its goal
bridges          | features.bridges            | release                | MQTT bridges: CPU time, a long distance, an outage, failover
builds           | builds                      |                        | the CPU time of fresh builds: the small form against the whole broker
cluster adoption | clusters.adoption           | release files patience | the waits of a crashed node's clients, beside a million sessions or a large backlog
cluster failover | clusters.failover           | release-broker patience | the silences that a killed, frozen or hung node causes, beside RabbitMQ and NATS
cluster faults   | durability.cluster.faults   | release files          | tables, wills and clients through each fault (needs root)
cluster figures  | clusters.figures            | release files          | delays across nodes, a new leader, nodes that join and restart
cluster fleet    | clusters.fleet              | release-broker files patience | a million offline devices: memory, restarts, a command to all, an adoption
cluster handover | durability.cluster.handover | release files          | sessions with full queues that move from node to node
cluster history  | clusters.history            | release-broker files patience | memory and disk at rest, after many clients and topics have come and gone
cluster keeping  | harness.faults.keeping      | release files          | messages lost, doubled or reordered by each fault (needs root)
cluster overload | clusters.overload           | release files          | a paused node, a burst, a broadcast, a stalled disk
cluster replicas | clusters.replicas           | release files          | the cost of copies, a slow or full follower, a new copy (needs root)
cluster sizing   | clusters.sizing             | release files          | the cost of a client and a filter, and what ten million clients need
cluster speed    | clusters.speed              | release files          | the cost of shards, a cluster and a store, for one binary or several
cluster storm    | clusters.storm              | release files          | reconnect storms, restarts, slow links, upgrades (needs root)
crash            | durability.crash.crash      | ci-broker              | kills the broker under load and counts acknowledged losses
crates           | crates.sh                   |                        | the codec and the topic tables alone, with cargo bench
delayed          | features.delayed            | release-broker patience | the memory of a million delayed messages, and how late they come on three nodes
events           | features.events             | release files memory   | webhook rates, a storm with presence topics, the cost of a CONNECT
hostile          | single.hostile              | release files          | hostile input and overload at full size, beside a probe
instructions     | single.instructions         | release                | instructions per message of several builds or settings, by callgrind
kafka            | features.kafka              | release kafka memory   | the Kafka bridge beside a bare producer
login-storm      | features.login_storm        | release files          | fleets that log in at once, and a right login beside wrong ones
one-core         | single/one-core.sh          | release                | CPU time, latency and memory of one shard, beside mosquitto and a relay
quic             | single/quic.sh              | release                | CPU time per message and memory per connection, over QUIC and TLS
refusals         | features.refusals           | release-broker kafka   | how long a run of bad messages holds up each kind of output
sinks            | features.sinks              | release-broker patience | a sink's backlog beside a bare COPY, bad payloads, a long outage
small            | single.small                | release-broker files   | a home's load in 64 MiB and 64 MB, and a day's writes to flash (needs root)
soak             | durability.soak             | ci-broker previous kafka | all features at once, under a seeded schedule of faults (needs root)
tenants          | features.tenants            | release files          | the memory of idle tenants, and one tenant's delays beside a loud one
topic-tree       | features.topic_tree         | release-broker patience | the dashboard's topic tree in Chromium: clicks, long tasks and heap under load
wide             | wide                        | release files patience | every feature through each interface, at two sizes, beside mosquitto or a floor"
readonly BINARIES="CORQTT_BIN and CORQTT_BENCH name binaries to use instead of building them."

provide() {
  local target=${CARGO_TARGET_DIR:-$PWD/target} flags
  case $1 in
    release)
      release_binaries
      export CORQTT_BIN CORQTT_BENCH
      ;;
    release-broker)
      [ -n "${CORQTT_BIN:-}" ] || cargo build --locked --quiet --release --package corqtt
      export CORQTT_BIN=${CORQTT_BIN:-$target/release/corqtt}
      ;;
    ci-broker)
      # Only this build can be told to end at a named step. Naming a test gives it the features that scripts/test.sh builds.
      read -ra flags <scripts/cargo-flags
      [ -n "${CORQTT_BIN:-}" ] || cargo build "${flags[@]}" --quiet --bin corqtt --test tidy
      export CORQTT_BIN=${CORQTT_BIN:-$target/ci/corqtt}
      ;;
    previous)
      [ -v CORQTT_PREVIOUS_BIN ] || CORQTT_PREVIOUS_BIN=$target/test-previous/$(<scripts/latest-release)/corqtt
      [ -z "$CORQTT_PREVIOUS_BIN" ] || scripts/test/install.sh previous "$(<scripts/latest-release)" "$CORQTT_PREVIOUS_BIN"
      export CORQTT_PREVIOUS_BIN
      ;;
    # Each connection takes a descriptor, in the run and in the broker.
    files) ulimit -n "$(ulimit -Hn)" ;;
    kafka) scripts/test/install.sh kafka "$(head -n 1 tests/services/kafka/versions)" ;;
    memory) export CORQTT_STORAGE_WAY=memory ;;
    # A slow start or CONNACK is to be measured, so the harness waits longer than in a test.
    patience) export CORQTT_TEST_DEADLINE=${CORQTT_TEST_DEADLINE:-120} ;;
    *) echo "scripts/measure.sh: unknown need in the table of runs: $1" >&2 && exit 2 ;;
  esac
}

# Prints the usage with the runs whose names begin with $1.
usage() {
  printf 'usage: scripts/measure.sh NAME [FLAGS]\n\n'
  awk -F ' *[|] *' -v prefix="$1" 'substr($1, 1, length(prefix)) == prefix { printf "  %-18s%s\n", $1, $4 }' <<<"$RUNS"
  printf '\n%s\n%s\n' "--help after a name lists the flags of that run." "$BINARIES"
}

# Prints the help of the run $1, which is the opening comment of its script $2 below the licence line.
script_help() {
  printf 'usage: scripts/measure.sh %s [FLAGS]\n\n' "$1"
  sed -n '/^$/q; 4,$s/^# \?//p' "$2"
}

called=$(basename "$0" .sh)
case $called in
  measure) ;;
  bench) set -- one-core "$@" ;;
  *) set -- "$called" "$@" ;;
esac

name=${1:-} group=
case $name in
  "" | -h | --help) usage "" && exit ;;
  cluster) group=$1 name="$1 ${2:-}" && shift ;;
esac
row=$(awk -F ' *[|] *' -v name="$name" '$1 == name { print $2, $3 }' <<<"$RUNS")
if [ -z "$row" ]; then
  [ "$name" = "cluster " ] || echo "scripts/measure.sh: no run is named $name" >&2
  usage "$group" >&2
  exit 2
fi
read -r program needs <<<"$row"
shift

wants_help=false
for word in "$@"; do
  case $name:$word in
    "$name:-h" | "$name:--help") wants_help=true ;;
    # The path is relative to the caller's directory.
    backlog:--broker=*) CORQTT_BIN=$(realpath -e "${word#*=}") ;;
  esac
done

cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/python-packages.sh
. scripts/python-packages.sh
# shellcheck source=scripts/release-binaries.sh
. scripts/release-binaries.sh

if [[ $program == *.sh ]]; then
  command=("bench/$program")
  help=(script_help "$name" "bench/$program")
else
  python_packages
  export PYTHONPATH=$PWD/tests:$PWD/bench PYTHONDONTWRITEBYTECODE=1
  command=("$VENV/bin/python" -m "$program")
  help=("${command[@]}" --help)
fi
if $wants_help; then
  "${help[@]}"
  printf '\n%s\n' "$BINARIES"
  exit
fi
for need in $needs; do
  provide "$need"
done
exec "${command[@]}" "$@"
