#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Measures bridges to other MQTT brokers: CPU time per message beside mosquitto's bridge, the rate over a long distance,
# memory during an outage, and the time to fail over. Needs mosquitto and 10 GB of disk.
#
#   scripts/mqtt-bridge-bench.sh [--rounds=N] [--only=cpu|distance|outage|failover]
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
export CORQTT_BIN CORQTT_BENCH PYTHONPATH=$PWD/tests PYTHONDONTWRITEBYTECODE=1
exec "$VENV/bin/python" -m bridges.figures "$@"
