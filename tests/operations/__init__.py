# SPDX-License-Identifier: Apache-2.0
"""What an operator uses: settings, the HTTP API, the dashboard and the manual."""
