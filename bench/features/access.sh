#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# What access control costs, beside the same broker without it: scripts/measure.sh access [idle] [logins]
#
#   idle    memory per idle connection; with `redis` every client is a user of its own, and has a cache entry
#   logins  logins per second against Redis with SHA-256; every client is a user of its own, so none is cached
#
# Needs redis-server.

set -euo pipefail
# the broker warns of CORQTT_ variables that are not settings
export -n CORQTT_BIN CORQTT_BENCH

readonly USERS=10000 ROUNDS=${ROUNDS:-5}
readonly RULES=('bench/+/+' 'idle/+/+' 'devices/%c/#' 'users/%u/#' 'plant/+/temperature' 'plant/+/setpoint' 'alerts/#'
  'config/global' 'firmware/+/latest')
dir=$(mktemp -d)
redis=
trap '[ -z "$redis" ] || kill "$redis"; rm -rf "$dir"' EXIT

# A users file with the nine rules and a tenth that denies.
users_file() {
  {
    echo 'password-hash: 0'
    echo 'users: {bench: {password: secret}}'
    echo 'acl:'
    printf '  "%s": 3\n' "${RULES[@]}"
    echo '  "plant/+/key": 0'
  } >"$dir/rules.yml"
}

start_redis() {
  local port hash user rules
  port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
  redis-server --bind 127.0.0.1 --port "$port" --save '' --dir "$dir" >/dev/null &
  redis=$!
  until redis-cli -p "$port" ping >/dev/null 2>&1; do kill -0 "$redis"; done
  hash=$(printf secret | sha256sum | cut -d' ' -f1)
  rules=$(printf '%s 3 ' "${RULES[@]}")
  # and some for the connections that warm a run up
  for ((user = 0; user < USERS + 1000; user++)); do
    echo "HSET comqtt:auth u$user '{\"password\":\"$hash\",\"allow\":true}'"
    echo "HSET comqtt:acl:u$user $rules plant/+/key 0"
  done | redis-cli -p "$port" --pipe >/dev/null
  printf 'redis-options: {addr: "127.0.0.1:%s"}\nauth-mode: 1\nacl-mode: 1\npassword-hash: 4\n' "$port" >"$dir/redis.yml"
}

users_file
start_redis
open="$CORQTT_BIN --storage-way=memory --level=warn --http=off --ws=off --tcp=127.0.0.1:{port} --shards=1"
file="$open --auth-way=1 --auth-ds=file --auth-path=$dir"
from_redis="$open --auth-way=1 --auth-ds=redis --auth-path=$dir/redis.yml"

[ $# -gt 0 ] || set -- idle logins
for part in "$@"; do
  case $part in
    idle)
      idle=("$CORQTT_BENCH" idle --connections="$USERS" --watch=1 --password=secret --spawn="open=$open")
      "${idle[@]}" --user=bench --spawn="rules=$file/rules.yml"
      "${idle[@]}" --user='u{n}' --spawn="redis=$from_redis"
      ;;
    logins)
      "$CORQTT_BENCH" connect --connects="$USERS" --rounds="$ROUNDS" --user='u{n}' --password=secret \
        --spawn="open=$open" --spawn="redis=$from_redis"
      ;;
    *)
      echo "there is no part $part; there are: idle logins" >&2
      exit 2
      ;;
  esac
done
