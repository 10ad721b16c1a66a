#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# mqtt-stresser with 500 clients and 100 messages each against a running broker, or against several nodes at once, each with
# as many.
#
#   scripts/mqtt-stresser.sh [tcp://host:port...] [flags of mqtt-stresser]
#
# Takes the tool from PATH, else builds it with go; where neither can be had, runs the same workload from bench/, which
# is built unless CORQTT_BENCH names its binary.

set -euo pipefail
cd "$(dirname "$0")/.."

brokers=()
while [[ ${1:-} == *://* ]]; do
    brokers+=("$1")
    shift
done
[ "${#brokers[@]}" -gt 0 ] || brokers=(tcp://127.0.0.1:1883)

stresser=$(command -v mqtt-stresser || true)
if [ -z "$stresser" ] && command -v go >/dev/null; then
    if go install github.com/inovex/mqtt-stresser@latest; then
        stresser=$(go env GOBIN)
        stresser=${stresser:-$(go env GOPATH)/bin}/mqtt-stresser
    fi
fi
command=("$stresser")
if [ -z "$stresser" ]; then
    echo "mqtt-stresser is neither in PATH nor to be had with go install: running the same workload with corqtt-bench" >&2
    [ -n "${CORQTT_BENCH:-}" ] || cargo build --release --quiet --package corqtt-bench
    command=("${CORQTT_BENCH:-${CARGO_TARGET_DIR:-target}/release/corqtt-bench}" stresser)
fi
command+=(-num-clients=500 -num-messages=100 "$@")

[ "${#brokers[@]}" -gt 1 ] || exec "${command[@]}" -broker="${brokers[0]}"
reports=$(mktemp -d)
trap 'rm -rf "$reports"' EXIT
running=()
for at in "${!brokers[@]}"; do
    "${command[@]}" -broker="${brokers[$at]}" >"$reports/$at" 2>&1 &
    running+=($!)
done
status=0
for at in "${!brokers[@]}"; do
    wait "${running[$at]}" || status=$?
    printf '\n%s\n' "${brokers[$at]}"
    cat "$reports/$at"
done
exit "$status"
