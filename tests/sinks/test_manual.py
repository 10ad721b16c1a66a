# SPDX-License-Identifier: Apache-2.0
"""The manual's way from a sensor to a query works as written."""

import subprocess

import yaml

from docs.pages import Page
from harness.backup import url
from harness.broker import ROOT, binary
from harness.transport import LOOPBACK
from sinks.site import operator, until


def test_from_a_sensor_to_a_query(start, postgres, tmp_path):
    create, conf, commands, query = Page(ROOT / "docs/sinks.md").code_by_heading()["From a sensor to a query"]
    postgres.sql("CREATE DATABASE plant")
    postgres.sql(create, database="plant")
    (tmp_path / "db.pass").write_text("change-me\n")
    conf = conf.replace("@db/", f"@{LOOPBACK}:{postgres.port}/").replace("/etc/corqtt", str(tmp_path))
    site = start(*yaml.safe_load(conf)["sinks"])
    ctl = f"{binary()} ctl {url(site.broker)} --token-file {operator().token_file}"
    commands = commands.replace("corqtt ctl", ctl).replace("_pub", f"_pub -p {site.broker.port}")
    assert "71.5" in subprocess.run(["sh", "-ec", commands], cwd=tmp_path, capture_output=True, text=True, check=True).stdout
    until(lambda: postgres.sql(query, database="plant"), "boiler|71.5\n".__eq__, "the reading")
