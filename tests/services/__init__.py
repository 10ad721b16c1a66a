# SPDX-License-Identifier: Apache-2.0
"""What the broker does beyond MQTT: logins, tenants, work queues and outputs."""
