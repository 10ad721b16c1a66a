# SPDX-License-Identifier: Apache-2.0
"""A single broker with four shards, or three nodes with two each, behind one interface."""

import re


def dropped(nodes, reason):
    series = rf'^corqtt_messages_dropped_total{{.*reason="{reason}"}} (\d+)$'
    return sum(int(count) for node in nodes for count in re.findall(series, node.metrics_page(), re.MULTILINE))
