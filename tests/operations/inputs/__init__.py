# SPDX-License-Identifier: Apache-2.0
"""What users bring: settings files, certificates, old clients and comqtt's files; and what the log says about it."""
