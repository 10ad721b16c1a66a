# SPDX-License-Identifier: Apache-2.0
"""Benchmarks of one feature each: logins, the HTTP API, bridges, events, sinks and tenants."""
