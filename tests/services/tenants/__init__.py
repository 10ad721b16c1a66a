# SPDX-License-Identifier: Apache-2.0
"""Tenants, on a single broker and in a cluster."""
