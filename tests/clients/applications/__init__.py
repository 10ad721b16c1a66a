# SPDX-License-Identifier: Apache-2.0
"""Real applications and client libraries, with their defaults. clients/ has their programs."""
