# SPDX-License-Identifier: Apache-2.0
"""The README's command blocks work as written, in their order."""

import os
import tomllib

from harness.broker import ROOT
from harness.manual.examples import Examples

README = Examples("../README.md")
TEST_SCRIPT = "scripts/test.sh"
README.cannot_run("Test", "this suite is one of the script's stages")


@README.runs()
def test_the_commands_work(checkout):
    broker, greeting, operator = README["Run"]
    checkout.serve(broker)
    checkout.run(greeting)
    checkout.run(operator)

    broker, clients = README["Require a login"]
    checkout.serve(broker)
    checkout.run(clients, fails="mosquitto_sub -t")

    cluster, clients = README["Run three nodes"]
    checkout.serve(cluster, [f"http://127.0.0.1:{port}" for port in (8080, 8081, 8082)])
    checkout.run(clients)
    for flags in ("", "--url http://localhost:8081"):
        assert "sensor" in checkout.run(f"corqtt ctl clients {flags}")
    checkout.run(*README["Configure"])


def test_the_test_command_exists_and_is_what_ci_runs():
    assert [block.text for block in README["Test"]] == [f"{TEST_SCRIPT}\n"]
    assert os.access(ROOT / TEST_SCRIPT, os.X_OK)
    assert TEST_SCRIPT in (ROOT / ".ci/run").read_text()


def test_the_manifest_agrees_with_the_stand_in_for_cargo():
    manifest = tomllib.loads((ROOT / "Cargo.toml").read_text())
    assert manifest["package"]["name"] == manifest["package"]["default-run"] == "corqtt"
    assert f"Rust {manifest['workspace']['package']['rust-version']} or newer" in README.page.path.read_text()
