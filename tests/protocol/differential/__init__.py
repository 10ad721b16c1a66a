# SPDX-License-Identifier: Apache-2.0
"""The same ordinary clients against mosquitto and corqtt, both with their defaults."""
