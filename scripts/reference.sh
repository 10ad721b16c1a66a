#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Writes the generated reference: configs/SETTINGS.md, configs/corqtt.yml, and the commands, routes, metrics and causes in
# docs/reference. CORQTT_BIN names a binary of this tree to use instead of building one.

set -euo pipefail

[ -z "${CORQTT_BIN:-}" ] || CORQTT_BIN=$(realpath -e "$CORQTT_BIN")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/python-packages.sh
. scripts/python-packages.sh

if [ -z "${CORQTT_BIN:-}" ]; then
  # Naming a test gives the binary the features that scripts/test.sh builds.
  read -ra flags <scripts/cargo-flags
  cargo build "${flags[@]}" --quiet --bin corqtt --test tidy
fi
python_packages
PYTHONPATH=tests PYTHONDONTWRITEBYTECODE=1 exec "$VENV/bin/python" -m operations.docs.reference
