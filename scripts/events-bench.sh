#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Measures the rates of a webhook, a storm with presence topics, and the instructions of a CONNECT with events off. The last
# needs strace and valgrind.
#
#   scripts/events-bench.sh [--only=rates|storm|connects] [--rounds=N] [--previous=BINARY]
#
# CORQTT_BIN and CORQTT_BENCH name binaries to take instead of building them. The exit status is 1 if a bound is missed.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# shellcheck source=/dev/null
. scripts/python-packages.sh
# shellcheck source=/dev/null
. scripts/release-binaries.sh

release_binaries
python_packages
ulimit -n "$(ulimit -Hn)"
export CORQTT_BIN CORQTT_BENCH CORQTT_STORAGE_WAY=memory PYTHONPATH=$PWD/tests PYTHONDONTWRITEBYTECODE=1
exec "$VENV/bin/python" -m events.figures "$@"
