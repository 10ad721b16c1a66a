# SPDX-License-Identifier: Apache-2.0
"""The former place of these names, from which compatibility/, soak/ and upgrade/ import them."""

from cluster.testbed import TABLES, running

__all__ = ["TABLES", "running"]
