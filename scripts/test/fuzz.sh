#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs one fuzz target for FUZZ_SECONDS (60): fuzz.sh TARGET. The corpus stays in the target folder for the next run.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target=${CARGO_TARGET_DIR:-$PWD/target}
corpus=$target/fuzz-corpus/$1
artifacts=$target/fuzz-artifacts/$1
mkdir -p "$corpus" "$artifacts"
# A leak check after each input would cost nine tenths of the inputs; the check at exit remains.
exec cargo +nightly fuzz run --target-dir "$target/fuzz" "$1" "$corpus" -- \
  "-max_total_time=${FUZZ_SECONDS:-60}" -detect_leaks=0 "-artifact_prefix=$artifacts/"
