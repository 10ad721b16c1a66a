# SPDX-License-Identifier: Apache-2.0
"""What survives a crash, a bad disk, a bad network or a lost node."""
