# SPDX-License-Identifier: Apache-2.0
"""What is shipped, and the promises to the users of earlier releases."""
