# SPDX-License-Identifier: Apache-2.0
"""Clients that send numbered messages, and know what they were promised."""
