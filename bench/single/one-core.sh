#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# The speed lines of corqtt, both drivers, against mosquitto and the bare relay, interleaved on this machine.
# The broker under test is pinned to CPU 0, the load generator to CPU 1: leave both alone while it runs.
#
#   scripts/measure.sh one-core                  all lines (about an hour)
#   scripts/measure.sh one-core --quick          runs of a second, three rounds
#   scripts/measure.sh one-core p2p-qos0 idle    only these lines (`corqtt-bench suite --list` names them)
#   scripts/measure.sh one-core two-shards       only two shards against one
#   scripts/measure.sh one-core tls-storm        only a probe beside TLS clients that come at half of the rate that there can be
#   scripts/measure.sh one-core --json=FILE      other flags of `corqtt-bench suite` pass through

set -euo pipefail
# the broker warns of CORQTT_ variables that are not settings
export -n CORQTT_BIN CORQTT_BENCH

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

PATH=$PATH:/usr/sbin
if ! command -v mosquitto >/dev/null; then
    as_root apt-get update -qq
    as_root apt-get install -y -qq --no-install-recommends mosquitto
    # the package starts its service; only the binary is wanted
    if [ -d /run/systemd/system ]; then
        as_root systemctl disable --now --quiet mosquitto
    else
        as_root service mosquitto stop || true
    fi
fi
# it prints its version with the usage, and then fails
(mosquitto -h || true) | sed -n 1p

# mosquitto reads its ports from a file, the others get free ones
ports=()
port=21883
while [ "${#ports[@]}" -lt 4 ]; do
    (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || ports+=("$port")
    port=$((port + 1))
done
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
"$CORQTT_BENCH" certificates "$dir"
# mosquitto gives up root before it reads on; these keys guard nothing
chmod 755 "$dir"
chmod 644 "$dir"/*.pem
cat >"$dir/mosquitto.conf" <<CONF
allow_anonymous true
persistence false
max_inflight_messages 0
max_queued_messages 0
set_tcp_nodelay true
log_type none
listener ${ports[0]} 127.0.0.1
listener ${ports[1]} 127.0.0.1
certfile $dir/server.pem
keyfile $dir/server-key.pem
listener ${ports[2]} 127.0.0.1
protocol websockets
listener ${ports[3]} 127.0.0.1
protocol websockets
certfile $dir/server.pem
keyfile $dir/server-key.pem
CONF
cat >"$dir/corqtt.yml" <<CONF
mqtt:
  tls:
    server-cert: $dir/server.pem
    server-key: $dir/server-key.pem
CONF

mosquitto="mosquitto@127.0.0.1:${ports[0]},tls:${ports[1]},ws:${ports[2]},wss:${ports[3]}"
corqtt="$CORQTT_BIN --storage-way=memory --conf=$dir/corqtt.yml --level=warn --http=off --tcp=127.0.0.1:{port} --tls=127.0.0.1:{port.tls}"
corqtt+=" --ws=127.0.0.1:{port.ws} --wss=127.0.0.1:{port.wss}"
relay="{self} relay --listen=127.0.0.1:{port} --tls=127.0.0.1:{port.tls}"
relay+=" --server-cert=$dir/server.pem --server-key=$dir/server-key.pem"
status=0
# lines of the suite that are named; two-shards and tls-storm run apart from them
lines=()
options=()
json=()
two_shards=no
tls_storm=no
for argument in "$@"; do
    case $argument in
        --json=*) json=("$argument") ;;
        -*) options+=("$argument") ;;
        two-shards) two_shards=yes ;;
        tls-storm) tls_storm=yes ;;
        *) lines+=("$argument") ;;
    esac
done
all=no
[ "${#lines[@]}" -gt 0 ] || [ "$two_shards$tls_storm" != nono ] || all=yes

if [ "$all" = yes ] || [ "${#lines[@]}" -gt 0 ]; then
    "$CORQTT_BENCH" suite ${lines[@]+"${lines[@]}"} ${options[@]+"${options[@]}"} ${json[@]+"${json[@]}"} --baseline=mosquitto --floor=relay --ca="$dir/ca.pem" \
        --spawn="$mosquitto=mosquitto -c $dir/mosquitto.conf" \
        --spawn="corqtt-epoll=$corqtt --runtime=epoll --shards=1 --cpus=0" \
        --spawn="corqtt-glommio=$corqtt --runtime=glommio --shards=1 --cpus=0" \
        --spawn="relay=$relay" || status=$?
fi

# two shards need both CPUs, so one of them shares with the generator: CPU time is compared, not throughput
if [ "$all" = yes ] || [ "$two_shards" = yes ]; then
    for runtime in epoll glommio; do
        "$CORQTT_BENCH" suite two-shards ${options[@]+"${options[@]}"} --broker-cpu=none --baseline=one-shard \
            --spawn="one-shard=$corqtt --runtime=$runtime --shards=1 --cpus=0" \
            --spawn="two-shards=$corqtt --runtime=$runtime --shards=2 --cpus=0,1" || status=$?
    done
fi
if [ "$all" = yes ] || [ "$tls_storm" = yes ]; then
    broker="corqtt=$corqtt --runtime=epoll --shards=1 --cpus=0"
    for resume in 0 1; do
        storm="connect --transport=tls --ca=$dir/ca.pem --resume=$resume"
        "$CORQTT_BENCH" $storm --rounds=3 --spawn="$broker" --json="$dir/storm.json" || status=$?
        # the median stands before the runs
        rate=$(sed -n '/"connects_per_core_s"/{s/.*: \([0-9]*\).*/\1/p;q}' "$dir/storm.json")
        half=$((rate / 2))
        "$CORQTT_BENCH" disturb --spawn="$broker" \
            --load="{self} $storm --target=storm={host}:{port},tls:{port.tls} --connect-rate=$half --connects=$((half * 6))" || status=$?
    done
fi
exit "$status"
