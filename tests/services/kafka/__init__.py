# SPDX-License-Identifier: Apache-2.0
"""The Kafka bridge against a real Kafka."""
