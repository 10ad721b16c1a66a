# SPDX-License-Identifier: Apache-2.0
"""The servers that a broker talks to: real ones, and stand-ins that can misbehave."""
