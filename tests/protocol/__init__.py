# SPDX-License-Identifier: Apache-2.0
"""MQTT itself, over each transport."""
