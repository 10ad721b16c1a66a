#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Starts a cluster of three nodes on this machine, with three copies of each store, shows their logs, and stops them on Ctrl-C.
#
#   scripts/three-node.sh                  what they keep goes to data/three-node, and is there again the next time
#   scripts/three-node.sh --netns          each in a network namespace of its own, as on three machines (needs root)
#   scripts/three-node.sh --redis[=ADDR]   sessions go to redis at HOST:PORT (127.0.0.1:6379) if it answers
#   scripts/three-node.sh --offset=N       adds N to every port, so that a second cluster fits beside the first
#   scripts/three-node.sh --data=DIR       keeps what there is elsewhere
#
# What follows `--` goes to every node as it is. Builds the broker unless CORQTT_BIN names one.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

NAMES=(c01 c02 c03)
readonly MQTT=(1883 1885 1887) WS=(1882 1886 1888) HTTP=(8080 8081 8082) GOSSIP=(7946 7947 7948)
# of the bridge between namespaces, and of the nodes there
readonly BRIDGE=corqtt0 NET=10.118.0

data=data/three-node
offset=0
netns=
redis=
more=()
pids=()
# there are namespaces to remove
made=

main() {
  while [ $# -gt 0 ]; do
    case $1 in
      --netns) netns=1 ;;
      --redis) redis=127.0.0.1:6379 ;;
      --redis=*) redis=${1#*=} ;;
      --offset=*) offset=${1#*=} ;;
      --data=*) data=${1#*=} ;;
      --) shift; more=("$@"); break ;;
      -h | --help) sed -n '4,12s/^# \{0,1\}//p' scripts/three-node.sh; exit ;;
      *) fail "unknown argument $1; --help lists them" ;;
    esac
    shift
  done
  case $offset in '' | *[!0-9]*) fail "--offset takes a number, not $offset" ;; esac
  # a second cluster has directories, and keys in redis, of its own
  [ "$offset" = 0 ] || [ -n "$netns" ] || NAMES=("${NAMES[@]/%/-$offset}")
  [ -z "$netns" ] || [ -z "$redis" ] || fail "--netns and --redis do not go together: a node in a namespace does not reach redis"
  if [ -z "${CORQTT_BIN:-}" ]; then
    cargo build --release --package corqtt
    CORQTT_BIN=${CARGO_TARGET_DIR:-target}/release/corqtt
  fi
  if [ -n "$redis" ] && ! (exec 3<>"/dev/tcp/${redis%:*}/${redis##*:}") 2>/dev/null; then
    fail "no redis answers at $redis; start one, or leave --redis out: nodes have a store of their own"
  fi
  mkdir -p "$data"
  trap stop EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
  [ -z "$netns" ] || namespaces
  local at
  for at in 0 1 2; do
    start "$at"
  done
  for at in 0 1 2; do
    await_ready "$at"
  done
  echo "Ctrl-C stops them. To see a message cross the cluster:"
  echo "  mosquitto_sub -h $(host 0) -p $(port "${MQTT[0]}") -t 'greetings/#' -v"
  echo "  mosquitto_pub -h $(host 2) -p $(port "$(of 2 "${MQTT[@]}")") -t greetings/world -m hello -q 1"
  [ -z "$netns" ] || echo "  ip netns exec corqtt-${NAMES[0]} curl -s 127.0.0.1:$(port "${HTTP[0]}")/cluster/ms"
  # one may be killed, to see what the others do
  wait "${pids[@]}" || true
}

fail() {
  echo "scripts/three-node.sh: $1" >&2
  exit 2
}

# in a namespace of its own every node has the first one's ports
of() {
  local at=$1
  shift
  [ -z "$netns" ] || at=0
  echo "${@:at + 1:1}"
}

port() { echo $(($1 + offset)); }

host() { [ -n "$netns" ] && echo "$NET.$((11 + $1))" || echo 127.0.0.1; }

start() {
  local at=$1 name=${NAMES[$1]} host
  host=$(host "$at")
  local tcp ws http gossip
  tcp=$host:$(port "$(of "$at" "${MQTT[@]}")")
  ws=$host:$(port "$(of "$at" "${WS[@]}")")
  http=:$(port "$(of "$at" "${HTTP[@]}")")
  # a namespace is asked on its loopback: elsewhere it tells of its health only
  [ -n "$netns" ] || http=$host$http
  gossip=$(port "$(of "$at" "${GOSSIP[@]}")")
  local flags=(
    "--node-name=$name" "--tcp=$tcp" "--ws=$ws" "--http=$http"
    "--bind-ip=$host" "--gossip-port=$gossip"
    "--raft-dir=$data/$name/raft" "--members=$(seeds "$at")"
  )
  [ "$at" -gt 0 ] || flags+=(--raft-bootstrap=true)
  if [ -n "$redis" ]; then
    flags+=(--storage-way=redis "--redis=$redis")
  else
    flags+=("--storage-path=$data/$name/store")
  fi
  flags+=($(slice "$at"))
  local inside=()
  if [ -n "$netns" ]; then
    flags+=("--cluster-secret-file=$data/secret")
    # the flag would override the logins of a caller's own settings
    [[ "${more[*]} ${!CO*}" =~ -auth-|-conf|QTT_AUTH|QTT_CONF ]] || flags+=(--auth-way=anonymous)
    inside=(ip netns exec "corqtt-$name")
  fi
  # the broker itself is the child, so that it gets the signal
  "${inside[@]}" "$CORQTT_BIN" "${flags[@]}" "${more[@]}" > >(exec sed -u "s/^/$name | /") 2>&1 &
  pids+=($!)
  echo "$name: MQTT $tcp, WebSocket $ws, HTTP $http, data in $data/$name, process $!"
}

await_ready() {
  local at
  until is_ready "$1" 2>/dev/null; do
    for at in 0 1 2; do
      kill -0 "${pids[at]}" 2>/dev/null || fail "${NAMES[at]} ended before the cluster was ready; its log tells why"
    done
    sleep 0.1
  done
}

# Whether a node lets clients in, and all stores have their copies.
is_ready() (
  exec 3<>"/dev/tcp/$(host "$1")/$(port "$(of "$1" "${HTTP[@]}")")" || exit
  printf 'GET /readyz?copies=complete HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n' "$(host "$1")" >&3
  read -r -t 2 _ status _ <&3 && [ "$status" = 200 ]
)

seeds() {
  local at list=
  for at in 0 1 2; do
    [ "$at" = "$1" ] || list+=,$(host "$at"):$(port "$(of "$at" "${GOSSIP[@]}")")
  done
  echo "${list#,}"
}

# The CPUs of a node, where there is one for each of its threads; else they share all.
slice() {
  local cpus each first
  cpus=$(nproc)
  # else they are not numbered from 0 on
  [ "$cpus" = "$(nproc --all)" ] || cpus=1
  each=$((cpus / 3))
  [ "$each" -le 49 ] || each=49
  if [ "$each" -lt 2 ]; then
    echo --shards=1
    return
  fi
  # the last one is for the cluster's thread
  first=$(($1 * each))
  echo "--shards=$((each - 1)) --cpus=$(seq -s, "$first" $((first + each - 2)))"
}

namespaces() {
  [ "$(id -u)" = 0 ] || fail "--netns needs root, or leave it out"
  command -v ip >/dev/null || fail "--netns needs ip (Debian package iproute2)"
  local at name
  for name in "${NAMES[@]}"; do
    [ -z "$(ip netns pids "corqtt-$name" 2>/dev/null || true)" ] || fail "a cluster with --netns runs already"
  done
  made=1
  # what a killed script left
  remove_namespaces
  [ -s "$data/secret" ] || (umask 077 && head -c 24 /dev/urandom | base64 >"$data/secret")
  ip link add "$BRIDGE" type bridge
  ip addr add "$NET.1/24" dev "$BRIDGE"
  ip link set "$BRIDGE" up
  for at in 0 1 2; do
    name=${NAMES[$at]}
    ip netns add "corqtt-$name"
    ip link add "v-$name" type veth peer name eth0 netns "corqtt-$name"
    ip link set "v-$name" master "$BRIDGE" up
    ip -n "corqtt-$name" addr add "$(host "$at")/24" dev eth0
    ip -n "corqtt-$name" link set eth0 up
    ip -n "corqtt-$name" link set lo up
  done
}

stop() {
  trap - EXIT INT TERM
  [ ${#pids[@]} -eq 0 ] || kill "${pids[@]}" 2>/dev/null || true
  wait
  [ -z "$made" ] || remove_namespaces
}

remove_namespaces() {
  local name
  for name in "${NAMES[@]}"; do
    # at once; with its namespace it would go a little later
    ip link del "v-$name" 2>/dev/null || true
    ip netns del "corqtt-$name" 2>/dev/null || true
  done
  ip link del "$BRIDGE" 2>/dev/null || true
}

main "$@"
