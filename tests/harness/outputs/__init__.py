# SPDX-License-Identifier: Apache-2.0
"""Sites with outputs of each kind, and their receivers."""
