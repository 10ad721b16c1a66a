# SPDX-License-Identifier: Apache-2.0
"""A listener is open to other machines only if the settings say who may use it."""

import contextlib
import os
import re
import stat
from pathlib import Path

import pytest
import yaml

from harness import V5
from harness.command_line import check, running
from harness.namespaces import Namespaces
from harness.transport import LOOPBACK, Endpoint, listener
from harness.wire import Wire

ADVICE = "set auth.way (--auth-way) to username to check logins, or to anonymous to admit everybody"
LOGINS = {"datasource": "file", "conf-path": "users.yml"}


def checked(folder, *flags, **settings):
    (folder / "users.yml").write_text("users: {}")
    (folder / "c.yml").write_text(yaml.safe_dump(settings))
    return check(folder, "--conf=c.yml", *flags)


def addresses(report):
    return re.findall(r"^  listener: \S+ (\S+)", report, re.MULTILINE)


def connects(host):
    try:
        with contextlib.closing(Wire(Endpoint("tcp", host, 1885), V5)) as client:
            client.connect()
    except ConnectionRefusedError:
        return False
    return True


@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")
def test_a_port_alone_admits_no_other_machine_until_the_way_is_written(tmp_path):
    flags = ("--tcp=:1885", "--ws=off", "--http=off", "--storage-way=memory")
    with contextlib.closing(Namespaces(2)) as network:
        for way, is_open in (((), False), (("--auth-way=anonymous",), True)):
            with running(tmp_path, *flags, *way, prefix=network.prefix(0)) as node:
                node.await_line("server started")
                assert (ADVICE in node.log) != is_open
                with network.inside(0):
                    assert connects(LOOPBACK)
                with network.inside(1):
                    assert connects(network.host(0)) == is_open


@pytest.mark.parametrize("kind", ["tcp", "ws", "tls", "wss", "quic"])
def test_the_check_names_each_kind_of_listener_that_stays_on_loopback(tmp_path, kind):
    status, report = checked(tmp_path, mqtt={"listeners": [listener(kind) | {"address": ":1885"}]})
    assert (status, addresses(report)) == (0, ["127.0.0.1:1885"]), report
    assert f"listener {kind} (:1885) is open to this machine only" in report and ADVICE in report


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "192.0.2.1", "broker.example"])
def test_a_host_that_is_not_local_is_refused_until_the_way_is_written(tmp_path, host):
    status, report = checked(tmp_path, f"--tcp={host}:1885")
    assert status == 1 and f"listener tcp ({host}:1885)" in report and ADVICE in report, report
    assert checked(tmp_path, f"--tcp={host}:1885", "--auth-way=anonymous")[0] == 0


def test_such_a_host_stops_the_start(tmp_path):
    with running(tmp_path, "--tcp=0.0.0.0:0", "--ws=off", "--http=off") as node:
        assert node.wait() != 0
        assert ADVICE in node.log and "attached listener" not in node.log


@pytest.mark.parametrize("auth", [{"way": 0}, {"way": "username", **LOGINS}, {"sources": [LOGINS]}], ids=str)
def test_an_auth_key_opens_every_listener(tmp_path, auth):
    status, report = checked(tmp_path, auth=auth, mqtt={"tcp": ":1883", "ws": "0.0.0.0:1882"})
    assert (status, addresses(report), ADVICE in report) == (0, [":1883", "0.0.0.0:1882"], False), report


def test_client_certificates_and_a_listeners_own_auth_open_only_that_listener(tmp_path):
    blocks = [listener("mtls") | {"address": ":8883"}, {"address": ":1884", "auth": "anonymous"}, {"address": ":1883"}]
    assert addresses(checked(tmp_path, mqtt={"listeners": blocks})[1]) == [":8883", ":1884", "127.0.0.1:1883"]


def test_anonymous_default_listeners_stay_on_loopback(tmp_path):
    assert addresses(checked(tmp_path, auth={"way": 0})[1]) == ["127.0.0.1:1883", "127.0.0.1:1882"]


def test_quic_does_not_turn_comqtts_port_for_client_certificates_into_a_plain_one(tmp_path):
    mqtt = {"tcp": ":1883", "ws": ":1882", "quic": ":2000", "tls": listener("mtls")["tls"]}
    status, report = checked(tmp_path, auth={"way": 0}, mqtt=mqtt)
    assert status == 1 and "mqtt.tls.ca-cert: applies only to the quic listener, not to tcp and ws" in report, report

    advised = re.search(r"add (--tls=.*?),", report)[1].split()
    status, report = check(tmp_path, "--conf=c.yml", *advised)
    kinds = re.findall(r"^  listener: (\S+)", report, re.MULTILINE)
    assert (status, kinds, "whoever reaches" in report) == (0, ["tls", "wss", "quic"], False), report

    listed = {"listeners": [{"address": ":1883"}], "quic": ":2000", "tls": mqtt["tls"]}
    assert checked(tmp_path, auth={"way": 0}, mqtt=listed)[0] == 0


def test_a_certificate_that_only_quic_uses_is_named(tmp_path):
    mqtt = {"quic": ":2000", "tls": listener("tls")["tls"]}
    status, report = checked(tmp_path, mqtt=mqtt)
    assert status == 0 and "mqtt.tls applies only to the quic listener" in report, report
    assert "applies only" not in checked(tmp_path, "--tcp=off", "--ws=off", mqtt=mqtt)[1]


@pytest.mark.parametrize(("written", "mode"), [({}, 0o660), ({"mode": "0666"}, 0o666), ({"mode": 600}, 0o600)])
def test_a_unix_socket_is_for_its_owner_and_group_unless_a_mode_is_written(spawn, tmp_path, written, mode):
    block = listener("unix") | {"auth": "anonymous"} | written
    spawn(listeners=[("unix", block)])
    assert stat.S_IMODE(Path(block["address"]).stat().st_mode) == mode
    status, report = checked(tmp_path, mqtt={"listeners": [block]})
    assert (status, f"user and group may connect to {block['address']};" in report) == (0, not written), report


@pytest.mark.parametrize(
    ("kind", "mode", "words"), [("unix", "0668", "in octal"), ("unix", "4777", "in octal"), ("tcp", "0660", "kind: unix")]
)
def test_a_wrong_mode_is_refused(tmp_path, kind, mode, words):
    status, report = checked(tmp_path, mqtt={"listeners": [listener(kind) | {"mode": mode}]})
    assert status == 1 and words in report, report
