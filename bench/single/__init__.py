# SPDX-License-Identifier: Apache-2.0
"""Benchmarks of one broker: the message path, its stores and hostile input."""
