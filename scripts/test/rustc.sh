#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# A RUSTC_WRAPPER for the unit tests. Those of the large crates take much longer to optimise than to run, and a cargo
# profile cannot tell a crate's tests from its library.

case "${CARGO_PKG_NAME:-} $* " in
  corqtt\ *\ --test\ * | corqtt-cluster\ *\ --test\ * | corqtt-shards\ *\ --test\ *) exec "$@" -C opt-level=0 ;;
  *) exec "$@" ;;
esac
