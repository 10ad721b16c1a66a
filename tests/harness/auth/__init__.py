# SPDX-License-Identifier: Apache-2.0
"""Brokers with logins, and their sources of users."""
