# SPDX-License-Identifier: Apache-2.0
"""Runs the commands of the manual, on servers made of namespaces."""
