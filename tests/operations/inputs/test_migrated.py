# SPDX-License-Identifier: Apache-2.0
"""Clients and files that have worked with mosquitto or comqtt."""

import contextlib
import re
import time
from pathlib import Path

import pytest
import yaml

from harness import V311, wire
from harness.bridges.brokers import Mosquitto
from harness.certificates import Authority
from harness.command_line import ANY_PORTS, check, running
from harness.openssl import openssl
from harness.outputs.kafka_bridge import publish_numbered
from operations.inputs.test_certificates import serve, shake_hands

MANUAL = Path(__file__).parents[3] / "docs" / "internals/details/mosquitto.md"
CA_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def returning(stack, broker, count):
    """A 3.1.1 client that has just returned to so many messages."""
    away, _ = wire.opened(broker, V311, "away", clean=False)
    away.subscribe("t", 1)
    away.send(wire.disconnect(V311))
    away.expect_closed()
    away.close()
    publish_numbered(stack.enter_context(contextlib.closing(wire.opened(broker)[0])), "t", range(count))
    return stack.enter_context(contextlib.closing(wire.opened(broker, V311, "away", clean=False, keep_alive=10)[0]))


def test_the_pingresp_of_a_slow_client_does_not_wait_behind_its_queue(spawn):
    with contextlib.ExitStack() as stack:
        client, before = returning(stack, spawn(level="info"), 3000), 0
        for _ in range(10):
            client.expect_message()
            # its message handler
            time.sleep(0.02)
        client.send(wire.PING)
        while (packet := client.receive()).kind == wire.PUBLISH:
            client.send(wire.ack(wire.PUBACK, packet.pid))
            before += 1
        assert before < 100
        assert [int(client.expect_message().payload.split()[0]) for _ in range(10 + before, 3000)] == list(range(10 + before, 3000))


def test_a_client_that_acknowledges_only_whole_batches_gets_its_queue(spawn):
    with contextlib.ExitStack() as stack:
        client = returning(stack, spawn(level="info"), 500)
        assert len({client.expect_message(acknowledge=False).pid for _ in range(500)}) == 500


def sys_topics(broker, last):
    client, found = wire.opened(broker)[0], {}
    client.subscribe("$SYS/broker/#", amid_traffic=True)
    while not last(found):
        message = client.expect_message()
        found[message.topic.removeprefix("$SYS/broker/")] = message.payload.decode()
    client.close()
    return found


def test_each_sys_topic_of_mosquitto_is_there_in_its_form_or_is_listed(spawn, tmp_path):
    original = Mosquitto(tmp_path / "mosquitto", lines=["sys_interval 1"])
    try:
        theirs = sys_topics(original, lambda found: {"clients/maximum", "load/sockets/15min", "bytes/sent"} <= found.keys())
    finally:
        original.stop()
    listed = set(re.findall(r"`([^`]+)`", MANUAL.read_text().split("These topics are missing")[1].split("\n\n")[0]))
    wanted = theirs.keys() - listed
    ours = sys_topics(spawn(conf="mqtt: {options: {mosquitto-sys-topics: true}}"), lambda found: wanted <= found.keys())
    assert len(wanted) >= 48
    for topic in wanted - {"version"}:
        assert re.sub(r"\d+", "0", ours[topic]) == re.sub(r"\d+", "0", theirs[topic]), topic


@pytest.mark.parametrize(
    ("options", "cause"),
    [("-sha512 -addext basicConstraints=CA:FALSE", "ECDSA and SHA-512"), ("-sha256", "basicConstraints=CA:TRUE")],
)
def test_the_log_has_the_command_that_issues_a_client_certificate_again(spawn, tmp_path, options, cause):
    authority, own = Authority(tmp_path), tmp_path / "own"
    authority.issue_server()
    own.mkdir()
    openssl(own, f"req -x509 {CA_KEY} -keyout ca.key -subj /CN=ca -out ca.pem")
    openssl(own, f"req -x509 {CA_KEY} {options} -keyout my.key -subj /CN=ann -CA ca.pem -CAkey ca.key -out my.pem")
    broker = serve(spawn, authority, **{"ca-cert": str(own / "ca.pem")})
    with contextlib.suppress(OSError):
        assert not shake_hands(broker, authority.context("own/my"))
    openssl(own, broker.await_line("connection refused", cause).split("`")[1].removeprefix("openssl "))
    assert shake_hands(broker, authority.context("own/my")) == b"\x20\x02\x00\x00"


def test_the_acl_numbers_of_comqtts_sample_are_corrected(tmp_path):
    source = {
        "auth-mode": 1,
        "acl-mode": 1,
        "dsn": {"host": "127.0.0.1", "port": 1, "schema": "comqtt", "login-name": "postgres", "login-password": "x"},
        "auth": {"table": "auth", "user-column": "username", "password-column": "password", "allow-column": "allow"},
        "acl": {"table": "acl", "user-column": "username", "topic-column": "topic", "access-column": "access"},
    }
    flags, words = ("--auth-way=1", "--auth-ds=3", "--auth-path=pg.yml"), "1 means subscribe, 2 publish"
    for numbers, is_wrong in (({"publish": 2, "subscribe": 1}, False), ({"publish": 1, "subscribe": 2, "pubsub": 3}, True)):
        (tmp_path / "pg.yml").write_text(yaml.safe_dump(source | {"acl": source["acl"] | numbers}))
        status, report = check(tmp_path, *flags)
        assert (status, words in report) == (0, is_wrong), report
    with running(tmp_path, *flags, *ANY_PORTS) as node:
        node.await_line("WARN", words)


def test_a_tab_is_read_like_a_space_but_not_within_a_value(tmp_path):
    text = "mqtt:~# why\n  tcp:~:1884~# where\n  limits: {topic-levels:~9}\n  bridges:\n    - name:~hub\n      address:~~mqtt://localhost:1\n"
    text += '      topics:~[{filter:~"a"}]\nstorage-way:~fjall\nstorage-path:~"a:\tb"~# there\n'
    reports = []
    for blank in " \t":
        (tmp_path / "c.yml").write_text(text.replace("~", blank))
        reports.append(check(tmp_path, "--conf=c.yml"))
    assert reports[0] == reports[1]
    assert (reports[0][0], ":1884" in reports[0][1]) == (0, True), reports
