# SPDX-License-Identifier: Apache-2.0
"""The broker as a library: its hooks, its examples and its small form."""
