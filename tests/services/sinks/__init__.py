# SPDX-License-Identifier: Apache-2.0
"""Sinks, against real PostgreSQL, PgBouncer and InfluxDB."""
