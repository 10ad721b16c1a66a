# SPDX-License-Identifier: Apache-2.0
"""Bridges, their remotes, and the network between the two."""
