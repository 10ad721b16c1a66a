# SPDX-License-Identifier: Apache-2.0
"""Settings as people, editors, Helm and comqtt write them."""

import json
import re
import urllib.request
from pathlib import Path

import pytest

from harness import DEADLINE
from harness.command_line import ANY_PORTS, check, running
from harness.ports import free_ports

CASES = Path(__file__).parent / "settings"
CLEAN = "shards: 2\nmqtt:\n  tcp: 127.0.0.1:1999\n  limits:\n    connections: 1000000\n"


def case(name):
    return f"--conf={CASES / name}"


def check_text(folder, text, *arguments, **settings):
    (folder / "c.yml").write_bytes(text.encode() if isinstance(text, str) else text)
    return check(folder, "--conf=c.yml", *arguments, **settings)


def meaning(report):
    """What would run, without where it was written."""
    return re.split(r"named settings:|notes:", report)[0]


def test_an_anonymous_broker_with_a_dashboard_needs_neither_list_nor_users_file(tmp_path):
    with running(tmp_path, case("dashboard-blacklist.yml"), *ANY_PORTS) as node:
        node.await_line("server started")
        # The users file is written beside the start, and this line follows it.
        node.await_line("created the dashboard user admin")
    assert (tmp_path / "users.json").exists()


@pytest.mark.parametrize(
    ("argument", "name"),
    [(case("http-port.yml"), "cluster.http-port"), ("--raft-log-level=error", "--raft-log-level")],
    ids=["key", "flag"],
)
def test_what_only_comqtt_needs_is_accepted_with_one_note(tmp_path, argument, name):
    status, report = check(tmp_path, argument)
    assert status == 0, report
    assert report.count(f"{name} is accepted and does nothing") == 1


def test_zero_and_empty_mean_the_default(tmp_path):
    default = meaning(check(tmp_path, "--raft-bootstrap")[1])
    assert meaning(check(tmp_path, case("advertise-port-0.yml"))[1]) == default
    for unset in ("0", '""', "~"):
        text = f"""
            storage-path: ""
            bridge-way: ""
            redis: {{options: {{addr: "", db: {unset}}}}}
            log: {{maxsize: {unset}, filename: "", output: 2, level: ""}}
            mqtt:
              tls: {{}}
              options:
                sys-topic-resend-interval: {unset}
                capabilities: {{receive-maximum: {unset}, minimum-protocol-version: {unset}}}
            cluster:
              {{raft-bootstrap: true, bind-port: {unset}, raft-port: {unset}, grpc-port: {unset}, queue-depth: {unset},
               http-port: {unset}, advertise-addr: "", members: [""], tags: [], dynamic-membership: {{enable: false}}}}
        """
        assert meaning(check_text(tmp_path, text)[1]) == default


def test_a_node_that_can_find_no_cluster_is_told_what_to_add(tmp_path):
    parts = ("no seeds", "no raft-bootstrap", "no raft folder", "--members", "--raft-bootstrap")
    status, report = check(tmp_path, case("node-name-only.yml"))
    assert status == 1
    assert all(part in report for part in parts), report
    gossip, peer = free_ports(2)
    with running(tmp_path, case("node-name-only.yml"), f"--gossip-port={gossip}", f"--peer-port={peer}", *ANY_PORTS) as node:
        node.await_line("WARN", *parts)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("cluster: {members: [localhost:7946]}", "no seeds besides itself"),
        ("cluster: {raft-bootstrap: true, bind-port: 1883}", "--gossip-port and listener tcp"),
        ("cluster: {raft-bootstrap: true, peer-port: 7946}", "--gossip-port and --peer-port"),
        ("cluster: {raft-bootstrap: true, secret-file: short}", "shorter than 16 bytes"),
        ("{cluster: {raft-bootstrap: true}, shards: 65}", "64"),
        ("cluster: {raft-bootstrap: true, roster-file: absent}", "cluster.roster-file: "),
        ("storage-path: short/store", "short is a file"),
        ("mqtt: {options: {capabilities: {maximum-packet-size: 4}}}", "less than any CONNECT"),
        ("mqtt: {limits: {memory-max: 512m}}", "this unit is ambiguous"),
        ("mqtt: {limits: {queue-messages: 100.000}}", "thousands separator"),
        ("mqtt: {limits: {drain-timeout: 1M}}", "write m for minutes"),
        ("mqtt:\n\ttcp: :1883", "indented with a tab"),
        ("mqtt:\n\u00a0\u00a0tcp: :1883", "non-breaking space"),
        ("shards:\u00a01\nruntime: epoll", "c.yml:1: not YAML: a non-breaking space"),
        ("storage-path: \u201cdata\u201d", "typographic quotes"),
        ("redis: {options: {password: !secret }}", "in quotes"),
        ("redis: {options: {password: &secret }}", "in quotes"),
        ("shards: 1\n---\nshards: 2", "a second document"),
        ("shards: 1\n\0runtime: epoll", "NUL"),
        ("shards: 1".encode("utf-16-be"), "save the file as UTF-8"),
        ("shards: 1\n\ufeffruntime: epoll", "c.yml:2: "),
        (b"# M\xfcnchen\nstorage-path: M\xfcnchen", "line 2 is not UTF-8"),
        ("x-0: &0 [a]\n" + "".join(f"x-{n + 1}: &{n + 1} [{f'*{n}, ' * 9}]\n" for n in range(12)), "too many values"),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_check_names_the_cause(tmp_path, text, cause):
    (tmp_path / "short").write_text("secret\n")
    status, report = check_text(tmp_path, text)
    assert status == 1
    assert cause in report


@pytest.mark.parametrize(
    "text",
    [
        CLEAN.replace("\n", "\r\n").encode("utf-8-sig"),
        CLEAN.replace("\n", "\r").encode(),
        CLEAN.encode("utf-16"),
        ("# München, 5 €\n" + CLEAN.replace("s: 2", "s: 2 # größer")).encode("cp1252"),
        ("\ufeff" + CLEAN).encode("utf-16-be"),
        f"---\n# Source: chart\n---\n{CLEAN}...\n---\n",
        CLEAN.replace("1000000", "1e+06").replace("s: 2", 's: "2"'),
        CLEAN.replace("1000000", "1_000_000").replace("s: 2", "s: !!int 2"),
        "x-a: &a {tcp: ':1'}\nx-b: &b {tcp: '127.0.0.1:1999'}\nshards: 2\nmqtt: {<<: [*b, *a], limits: {connections: 1000000}}",
        json.dumps({"shards": 2, "mqtt": {"tcp": "127.0.0.1:1999", "limits": {"connections": 1e6}}}, indent="\t"),
    ],
    ids=["bom-crlf", "cr", "utf-16", "latin-1", "utf-16-be", "documents", "helm", "go", "merge", "json"],
)
def test_a_variant_means_the_same_as_the_clean_file(tmp_path, text):
    status, report = check_text(tmp_path, text)
    assert status == 0, report
    assert meaning(report) == meaning(check_text(tmp_path, CLEAN)[1])


def test_anchors_and_an_empty_second_document(tmp_path):
    assert "listener: tcp 127.0.0.1:1\n  listener: tcp-2 127.0.0.1:2\n" in check(tmp_path, case("anchors.yml"))[1]
    assert "shards: 2," in check(tmp_path, case("trailing-dashes.yml"))[1]


def test_units_of_go_and_kubernetes(tmp_path):
    with running(tmp_path, case("units.yml"), "--ws=127.0.0.1:0", "--http=127.0.0.1:0") as node:
        node.await_line("server started")
        address = re.search(r"address=(\S+)", node.await_line("attached listener", "id=http"))[1]
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=DEADLINE) as answer:
            assert b"corqtt_memory_max_bytes 1610612736\n" in answer.read()
        assert "id=tcp" not in node.log


def test_paths_are_expanded(tmp_path):
    home = {"HOME": str(tmp_path / "home")}
    status, report = check(tmp_path, case("env-literal.yml"), env=home)
    assert status == 1
    assert "storage-path: the environment variable DATA is not set" in report
    with running(tmp_path, case("env-literal.yml"), *ANY_PORTS, env={**home, "DATA": str(tmp_path / "disk")}) as node:
        node.await_line("server started")
    assert (tmp_path / "disk/store").is_dir()
    assert (tmp_path / "home/corqtt.log").is_file()
    assert not (tmp_path / "${DATA}").exists()
    assert not (tmp_path / "~").exists()


@pytest.mark.parametrize("variables", [{}, {"DATA": "disk"}], ids=["unset", "set"])
def test_a_store_under_the_literal_name_is_still_used(tmp_path, variables):
    with running(tmp_path, "--storage-path=$${DATA}/store", *ANY_PORTS) as node:
        node.await_line("server started")
    with running(tmp_path, case("env-literal.yml"), *ANY_PORTS, env={"HOME": str(tmp_path), **variables}) as node:
        node.await_line("WARN", "${DATA}/store exists under this literal name")
        node.await_line("server started")
    assert not (tmp_path / "disk").exists()


def test_comqtts_variables_override_the_file_and_yield_to_ours(tmp_path):
    variables = {"COMQTT_MQTT_TCP": ":2001", "COMQTT_MQTT_WS": ":2002", "CORQTT_WS": ":2003", "COMQTT_PORT": "tcp://10.0.0.1:1"}
    assert "listener: tcp 127.0.0.1:2001\n  listener: ws 127.0.0.1:2003\n" in check_text(tmp_path, CLEAN, env=variables)[1]


def test_side_files_take_the_same_forms(tmp_path):
    users = "---\nx-rules: &rules {'a/#': 3}\nauth-mode: Username\ncache: {ttl: 1m30s, size: 1e+06}\nusers:\n"
    (tmp_path / "users.yml").write_text(users + "  ann: &ann {acl: *rules}\n  bob: {<<: *ann, allow: N}\n---\n", "utf-16")
    (tmp_path / "list.yml").write_text("auth: {}\nacl:\n  - &deny {filters: {'#': 0}}\n  - *deny\n", "utf-8-sig")
    (tmp_path / "disk").mkdir()
    (tmp_path / "disk/secret").write_text("hush")
    login = "{mechanism: plain, username: u, password-file: $DATA/secret}"
    bridge = f"kafka-options: {{brokers: [k:9092], topic: t, async: Y, sasl: {login}}}\nbuffer: {{memory-bytes: 1.5Mi}}\n"
    (tmp_path / "bridge.yml").write_text("\ufeff" + bridge, "utf-16-le")
    text = "{bridge-way: 1, bridge-path: bridge.yml, auth: {way: 1, datasource: 5, conf-path: users.yml, blacklist-path: list.yml}}"
    status, report = check_text(tmp_path, text, env={"DATA": "disk"})
    assert status == 0, report
    assert "2 users of users.yml, auth-mode username" in report
    assert "Kafka topic t at k:9092, async: true" in report


@pytest.mark.parametrize(
    ("included", "cause"), [("shards: 1\nshards: 2\n", "twice"), (None, "cannot read")], ids=["invalid", "absent"]
)
def test_an_included_file_that_gives_nothing_is_the_only_problem(tmp_path, included, cause):
    if included:
        (tmp_path / "shared.yml").write_text(included + "cluster: {secret-file: secret}\n")
    status, report = check_text(tmp_path, "include: shared.yml\ncluster: {bind-addr: 10.0.0.1, raft-bootstrap: true}\n")
    assert (status, cause in report, "shared secret" in report) == (1, True, False), report
