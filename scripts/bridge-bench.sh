#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Measures the Kafka bridge against a real Kafka on this machine: CPU time per record and rates beside a bare rskafka
# producer, and instructions for a publish that no rule takes. Needs Java, Maven, kcat, strace and valgrind.
#
#   scripts/bridge-bench.sh [--rounds=N]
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
scripts/test/install.sh kafka "$(head -n 1 tests/kafka/versions)"
export CORQTT_BIN CORQTT_BENCH CORQTT_STORAGE_WAY=memory PYTHONPATH=$PWD/tests PYTHONDONTWRITEBYTECODE=1
exec "$VENV/bin/python" -m kafka.figures "$@"
