#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Fleets that log in at once: scripts/login-storm.sh [--logins=N] [--own-logins=N] [--rounds=N]
# Fails on a wrong answer, or if a fleet takes more than twice the time of anonymous devices, a reconnect more than 3 s, a right
# login beside wrong ones more than 2 s, or a connected client's p99 50 ms or more.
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
