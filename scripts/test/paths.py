# SPDX-License-Identifier: Apache-2.0
"""Where the tests find their sources and put their files. Everything they write is in cargo's target folder."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
# By name, the folder of each suite. tests/README.md has the groups.
SUITES = {each.name: each.relative_to(ROOT) for each in ROOT.glob("tests/[a-z]*/[a-z]*/") if each.parent.name != "harness"}
# One log per job. This folder and TEMPORARY are emptied when a run starts.
RESULTS = TARGET / "test-results"
TEMPORARY = TARGET / "test-tmp"
CERTIFICATES = TEMPORARY / "certificates"
VENV = TARGET / "test-venv"
MQTTJS = TARGET / "test-mqttjs"
APPLICATIONS = TARGET / "test-applications"
MOSQUITTO_2_1 = TARGET / "test-mosquitto"
MYSQL = TARGET / "test-mysql"
KEYCLOAK = TARGET / "test-keycloak"
DEPLOY_TOOLS = TARGET / "test-deploy"
# The root file system of the stage hosts, and its Kubernetes.
HOSTS = TARGET / "test-hosts"
JS_LINTERS = TARGET / "test-linters"
# Runs the broker for arm64 under emulation.
ARM64_BINARY = TARGET / "test-arm64/corqtt"
# The broker that scripts/package.sh builds.
DIST_BINARY = TARGET / "dist/corqtt"
# The commit of the latest release, and the broker that is built from it.
LATEST_RELEASE = (ROOT / "scripts/latest-release").read_text().strip()
PREVIOUS_BINARY = TARGET / "test-previous" / LATEST_RELEASE / "corqtt"
# A release from which a cluster is upgraded all at once: 0.6.0.
OLDER_RELEASE = "ec5a4bff"
OLDER_BINARY = TARGET / "test-previous" / OLDER_RELEASE / "corqtt"
