# SPDX-License-Identifier: Apache-2.0
"""What earlier releases have stored, and clusters that are upgraded from them."""
