# SPDX-License-Identifier: Apache-2.0
"""The former place of this scenario, from which upgrade/ imports it."""

from cluster.mixed import upgrade

__all__ = ["upgrade"]
