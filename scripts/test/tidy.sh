#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs tests/tidy/main.rs in seconds. It uses only std, but cargo would build the whole broker before it.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

readonly PROGRAM=${CARGO_TARGET_DIR:-$PWD/target}/test-tidy
mkdir -p "$(dirname "$PROGRAM")"
CARGO_MANIFEST_DIR=$PWD rustc --edition=2024 --test tests/tidy/main.rs -o "$PROGRAM"
exec "$PROGRAM"
