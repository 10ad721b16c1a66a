#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# CPU time per message and memory per idle connection, over QUIC and over TLS. About a minute.
# The broker is pinned to CPU 0, the load generator and its QUIC tunnel to CPU 1.

set -euo pipefail

dir=$(mktemp -d)
started=()
stop() {
  kill "${started[@]}" 2>/dev/null || true
  wait
  started=()
}
trap 'stop; rm -rf "$dir"' EXIT

"$CORQTT_BENCH" certificates "$dir"
echo "mqtt: {tls: {server-cert: $dir/server.pem, server-key: $dir/server-key.pem}}" >"$dir/corqtt.yml"

# Waits for a line of the last process started, and prints the port in it.
port() {
  local file=$1 pattern=$2
  until sed -n "s/$pattern/\1/p" "$file" | grep .; do
    kill -0 "${started[-1]}" || { cat "$file" >&2 && exit 1; }
    sleep 0.1
  done
}

# Runs a scenario against a new broker, so that no run reuses the freed memory of another.
measure() {
  local transport=$1 tcp tls quic tunnel broker
  shift
  : >"$dir/broker.log"
  : >"$dir/tunnel.log"
  taskset -c 0 "$CORQTT_BIN" --conf="$dir/corqtt.yml" --storage-way=memory --runtime=epoll --shards=1 --http=off --ws=off \
    --tcp=127.0.0.1:0 --tls=127.0.0.1:0 --quic=127.0.0.1:0 >>"$dir/broker.log" 2>&1 &
  broker=$!
  started+=("$broker")
  tcp=$(port "$dir/broker.log" '.*address=.*:\([0-9]*\) .*protocol=tcp$')
  tls=$(port "$dir/broker.log" '.*address=.*:\([0-9]*\) .*protocol=tls$')
  quic=$(port "$dir/broker.log" '.*address=.*:\([0-9]*\) .*protocol=quic$')
  if [ "$transport" = tls ]; then
    "$CORQTT_BENCH" "$@" --transport=tls --ca="$dir/ca.pem" --target="tls=127.0.0.1:$tcp,tls:$tls,pid=$broker"
  else
    "$CORQTT_BENCH" quic-tunnel --to="127.0.0.1:$quic" --ca="$dir/ca.pem" --cpu=1 >>"$dir/tunnel.log" 2>&1 &
    started+=("$!")
    tunnel=$(port "$dir/tunnel.log" '^127.0.0.1:\([0-9]*\)$')
    "$CORQTT_BENCH" "$@" --target="quic=127.0.0.1:$tunnel,pid=$broker"
  fi
  stop
}

for scenario in \
  "p2p --pairs=50 --window=64 --qos=0 --rounds=3" \
  "p2p --pairs=100 --window=1 --qos=0 --rounds=3" \
  "idle --connections=5000 --watch=5 --rounds=1"; do
  for transport in tls quic; do
    # shellcheck disable=SC2086 # the scenario is several words
    measure "$transport" $scenario
  done
done
