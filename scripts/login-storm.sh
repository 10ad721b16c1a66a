#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# 2,000 bcrypt logins at once, beside a connected client: scripts/login-storm.sh [--logins=N]
# Prints the answers, the broker's memory and the client's latency. Fails on a wrong answer, or a p99 of 50 ms or more.
#
# CORQTT_BIN and CORQTT_BENCH name the binaries; otherwise they are built.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/python-packages.sh
. scripts/python-packages.sh
# shellcheck source=scripts/release-binaries.sh
. scripts/release-binaries.sh
release_binaries
python_packages

ulimit -n "$(ulimit -Hn)"
export CORQTT_BIN PYTHONPATH=$PWD/tests PYTHONDONTWRITEBYTECODE=1
exec "$VENV/bin/python" -m auth.storm "$@"
