#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# A RUSTC_WRAPPER for the unit tests. Those of most crates take much longer to optimise than to run, and a cargo profile
# cannot tell a crate's tests from its library. The small crates on the message path have property tests that need speed.

shopt -s extglob
case "${CARGO_PKG_NAME:-} $* " in
  corqtt-@(bench|codec|port|quic|redb|session|topics|transport|wire)\ *) exec "$@" ;;
  corqtt*\ --test\ *) exec "$@" -C opt-level=0 ;;
  *) exec "$@" ;;
esac
