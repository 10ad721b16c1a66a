#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# The benches that lie in a crate's benches/ folder: scripts/measure.sh crates BENCH [CASE...]
#
#   codec     instructions to decode and encode a packet
#   topics    instructions to find subscribers and retained messages
#   matching  time per match, and memory per filter
#
# codec and topics need valgrind, and fail at 3 % above their baseline.txt. With --bless they write that file.

set -euo pipefail

case ${1:-} in
  codec) target=(--package corqtt-codec --bench codec) ;;
  topics) target=(--package corqtt-topics --bench instructions) ;;
  matching) target=(--package corqtt-topics --bench matching) ;;
  *) echo "scripts/measure.sh crates: name a bench: codec, topics or matching" >&2 && exit 2 ;;
esac
exec cargo bench --locked --quiet "${target[@]}" -- "${@:2}"
