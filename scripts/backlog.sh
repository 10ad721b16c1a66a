#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Backlogs far larger than memory-max, each figure beside its goal:
#
#   scripts/backlog.sh [--broker=BINARY] [--storage-way=fjall|redb|redis] [--gigabytes=25] [--only=NAME,...] [--scale=0.01]
#
# Exits with 1 if a message is lost, damaged or out of order, or a scenario cannot finish. `--help` lists all flags.
# CORQTT_BIN and CORQTT_BENCH name the binaries; otherwise they are built.

set -euo pipefail

for word in "$@"; do
  if [[ $word == --broker=* ]]; then CORQTT_BIN=$(realpath -e "${word#*=}"); fi
done

cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/python-packages.sh
. scripts/python-packages.sh
# shellcheck source=scripts/release-binaries.sh
. scripts/release-binaries.sh
release_binaries
python_packages

ulimit -n "$(ulimit -Hn)"
export CORQTT_BIN CORQTT_BENCH PYTHONPATH=$PWD/tests:$PWD/bench PYTHONDONTWRITEBYTECODE=1
# a slow start or CONNACK is to be measured, so the harness waits longer than in a test
export CORQTT_TEST_DEADLINE=${CORQTT_TEST_DEADLINE:-120}
exec "$VENV/bin/python" -m backlog "$@"
