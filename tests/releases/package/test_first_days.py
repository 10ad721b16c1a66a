# SPDX-License-Identifier: Apache-2.0
"""What a new user does with the binary of the .deb, by the manual: from `init` to a lost node, and an upgrade."""

import contextlib
import os
import subprocess

import pytest

from harness import DEADLINE, Deadline
from harness.broker import ROOT
from harness.manual.machines import Machines
from harness.manual.pages import Page
from harness.manual.production import MESSAGES, OPERATIONS, Production
from harness.servers.databases import Postgres
from releases.package.built import output, package

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="namespaces and another user need root")

OPERATOR = "10.0.0.4"
TENANT = Page(ROOT / "docs/tenants.md").code_by_heading()["First example"][1]
TABLES, _, SINK, *_ = Page(ROOT / "docs/sinks.md").code_by_heading()["From a sensor to a query"]
QUERY = "SELECT sensor, max(celsius) FROM readings GROUP BY sensor"
BRIDGE = f'  bridges: [{{name: cloud, address: ["mqtt://{OPERATOR}:1883"], topics: [{{filter: "plant/+/temperature", qos: 1}}]}}]\n'


class OpenPostgres(Postgres):
    """Takes logins from the servers."""

    def initialise(self):
        super().initialise()
        with (self.directory / "data/pg_hba.conf").open("a") as rules:
            rules.write("host all all 10.0.0.0/24 scram-sha-256\n")

    def command(self):
        return [*super().command(), "-h", "*"]


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    folder = tmp_path_factory.mktemp("deb")
    output("dpkg-deb", "--extract", package(".deb"), folder)
    return folder / "usr/bin/corqtt"


def start_receivers(site):
    """PostgreSQL and mosquitto, on the operator's machine."""
    (conf := site.home / "mosquitto.conf").write_text("listener 1883\nallow_anonymous true\n")
    with site.at_operator():
        postgres = site.enter_context(contextlib.closing(OpenPostgres()))
        mosquitto = site.enter_context(subprocess.Popen(["mosquitto", "-c", conf], stderr=subprocess.DEVNULL))
    site.callback(mosquitto.kill)
    postgres.sql("CREATE DATABASE plant", database=None)
    postgres.sql(TABLES, database="plant")
    site.run("until mosquitto_sub -i hub -c -q 1 -t 'plant/#' -E; do sleep 0.05; done")
    return postgres


def test_from_init_to_a_lost_node(tmp_path, program):
    with Production(tmp_path, 3, program) as site:
        site.build()
        site.go_to_production()
        postgres = start_receivers(site)
        site.run(TENANT)

        for number in (1, 2, 3):
            folder = site.root(number) / "etc/corqtt"
            (folder / "db.pass").write_text("change-me\n")
            settings = (folder / "cluster.yml").read_text().replace("\nmqtt:\n", "\nmqtt:\n" + BRIDGE)
            sink = SINK.replace("@localhost/", f"@{OPERATOR}:{postgres.port}/").replace("db.pass", "/etc/corqtt/db.pass")
            (folder / "cluster.yml").write_text(settings + sink)
            site.run_on(number, OPERATIONS["Change settings"][0])

        def expect_everywhere(host, celsius):
            login = '--cafile site/ca.pem -u app -P "$(cat site/mqtt.password)"'
            site.run(f"mosquitto_pub -h 10.0.0.{host} -p 8883 {login} -q 1 -t plant/boiler/temperature -m {celsius}")
            assert site.run(f"mosquitto_sub -i hub -c -q 1 -t 'plant/#' -C 1 -W {3 * DEADLINE:.0f}") == f"{celsius}\n"
            deadline = Deadline("the sink has written the row", 3 * DEADLINE)
            while postgres.sql(QUERY, database="plant") != f"boiler|{celsius}\n":
                deadline.pause()

        deadline = Deadline("the bridge and the sink are connected")
        while [row["state"] for row in site.ctl("bridges") + site.ctl("sinks")] != ["connected"] * 2:
            deadline.pause()
        expect_everywhere(2, 71.5)

        site.queue_messages(3)
        site.run("corqtt backup monday.backup --user=admin --url=https://10.0.0.1:8080 --ca-cert=site/ca.pem < site/admin.password")
        site.run("corqtt restore monday.backup --check")

        site.kill(3)
        site.follow(OPERATIONS["Remove a dead node"])
        site.expect_messages(2)
        expect_everywhere(1, 80)
        assert [tenant["name"] for tenant in site.ctl("tenants list")] == ["acme"]


def test_an_upgrade_from_the_latest_release_keeps_a_queue(tmp_path, program):
    with Machines(tmp_path, 1, os.environ["CORQTT_PREVIOUS_BIN"]) as machines:
        machines.build()
        (machines.root(1) / "lib/messages").write_text("\n".join(MESSAGES) + "\n")
        subscribe = "mosquitto_sub -i archive -c -q 1 -t readings"
        machines.run_on(1, f"{subscribe} -E; mosquitto_pub -q 1 -t readings -l < /var/lib/messages")
        machines.replace_binary(1, program)
        assert output(program, "--version") == machines.run_on(1, "corqtt --version")
        assert machines.run_on(1, f"{subscribe} -C {len(MESSAGES)} -W {DEADLINE:.0f}").splitlines() == MESSAGES
