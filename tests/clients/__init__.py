# SPDX-License-Identifier: Apache-2.0
"""Real clients and applications, with their defaults."""
