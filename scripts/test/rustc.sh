#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# A RUSTC_WRAPPER for the test build.

shopt -s extglob
unit="${CARGO_PKG_NAME:-} $* "

# The unit tests of most crates take much longer to optimise than to run, and a cargo profile cannot tell a crate's tests
# from its library. The small crates on the message path have property tests that need speed.
case $unit in
  corqtt-@(bench|codec|port|quic|redb|session|topics|transport|wire)\ *) ;;
  corqtt*\ --test\ *) set -- "$@" -C opt-level=0 ;;
esac

# clippy.py explains this. A crate's test target has all of its code; the examples and build.rs have no such target.
if [ -n "${CLIPPY_IN_BUILD:-}" ]; then
  case $unit in
    corqtt\ * | corqtt-*\ @(--test|--cfg\ test)\ *) set -- clippy-driver "$@" ;;
  esac
fi
exec "$@"
