#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs the broker that CORQTT_ARM64_BIN names under emulation. The stage arm64 gives this file to the suites as CORQTT_BIN.

exec qemu-aarch64 -L /usr/aarch64-linux-gnu "$CORQTT_ARM64_BIN" "$@"
