# SPDX-License-Identifier: Apache-2.0
"""Times every feature through each interface that users call, with default settings, at a usual size and at ten times that.

Each figure stands beside mosquitto's or beside a stated floor. The brokers take turns, and the table has the medians.
"""
