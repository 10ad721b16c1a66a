# SPDX-License-Identifier: Apache-2.0
"""What can go wrong with a disk, a clock, a network or a node."""
