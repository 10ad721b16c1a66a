# SPDX-License-Identifier: Apache-2.0
"""mosquitto's files, with the real mosquitto as the control; and rules in files that are no topic filters."""

import contextlib
import getpass
import socket
import subprocess
from types import SimpleNamespace

import pytest

from harness import DEADLINE, V5
from harness.auth.deployment import ACCEPTED, NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, DENY, READ, MosquittoFiles, Settings
from harness.broker import ExitedAtStart
from harness.ports import free_ports
from harness.transport import LOOPBACK
from harness.waiting import await_fact
from harness.wire import CONNACK, PINGREQ, PINGRESP, PUBLISH, SUBACK, Wire, connect, disconnect, packet, subscribe, will_of
from services.auth.migration import MOSQUITTO

ACL = """\
topic readwrite public/#

user watcher
topic #

user reader
topic read plant/#

user ann
topic door/front
topic deny data/ann

pattern write data/%u
pattern readwrite devices/%c/#
pattern deny door/#
pattern write door/back
pattern deny secret/%u
pattern write secret/#
"""
USERS = ("watcher", "reader", "ann", "hall/1", "plus+", "$dollar")
TOPICS = ["public/a", "plant/a", "door/front", "door/back", "data/", "secret/x", "secret/ann", "secret/hall/1"]
TOPICS += ["devices/c1/x", "devices/a/b/x", "data/ann", "data/hall/1", "data/hall", "data/$dollar"]


@contextlib.contextmanager
def mosquitto(files, directory):
    (port,) = free_ports(1)
    conf = directory / "mosquitto.conf"
    lines = [f"user {getpass.getuser()}", f"listener {port} {LOOPBACK}", "allow_anonymous true"]
    conf.write_text("\n".join([*lines, f"password_file {files.passwords}", f"acl_file {files.acl}", ""]))

    def listens():
        assert process.poll() is None, "mosquitto has ended"
        with socket.socket() as probe:
            return probe.connect_ex((LOOPBACK, port)) == 0

    with subprocess.Popen([MOSQUITTO, "-c", conf], stderr=subprocess.DEVNULL) as process:
        try:
            await_fact(listens, "mosquitto listens")
            yield SimpleNamespace(endpoint=SimpleNamespace(open=lambda _: socket.create_connection((LOOPBACK, port), DEADLINE)))
        finally:
            process.kill()


@pytest.fixture
def files(tmp_path):
    files = MosquittoFiles(tmp_path)
    for name in USERS:
        files.put(name, "pw", {})
    files.acl.write_text(ACL)
    return files


@contextlib.contextmanager
def attempt(broker, client_id, name, password="pw", **settings):
    with contextlib.closing(Wire(broker, V5)) as wire:
        wire.send(connect(V5, client_id, username=name, password=None if name is None else password.encode(), **settings))
        yield wire, wire.expect(CONNACK).reason == ACCEPTED


def verdicts(broker):
    """What each client may publish to, and of that what it receives."""
    found = {}
    with attempt(broker, "watcher", "watcher") as (watcher, _):
        for topic in TOPICS:
            assert watcher.publish(topic, b"retained", qos=1, retain=True).reason < 0x80
        for name in (None, *USERS[1:]):
            for client_id in ("c1", "a/b", "c#"):
                with attempt(broker, client_id, name) as (wire, is_in):
                    assert is_in
                    found[name, client_id, "write"] = [topic for topic in TOPICS if (wire.publish(topic, qos=1).reason or 0) < 0x80]
                    found[name, client_id, "read"] = sorted(retained(wire))
                    wire.send(disconnect(V5))
                    wire.expect_closed()
    return found


def retained(wire):
    """Both brokers send these few retained messages before they answer the next packet."""
    wire.send(subscribe(V5, wire.pid(), ("#", 0)))
    assert wire.receive().kind == SUBACK
    topics = []
    wire.send(packet(PINGREQ))
    while (answer := wire.receive()).kind != PINGRESP:
        assert answer.kind == PUBLISH
        topics.append(answer.topic)
    return topics


def test_verdicts_are_mosquittos(open_site, files, tmp_path):
    site = open_site(files, {"allow-anonymous": True}, shards=1)
    with mosquitto(files, tmp_path) as control:
        expected = verdicts(control)
    assert "data/hall/1" in expected["hall/1", "c1", "write"] and "door/front" in expected["ann", "c1", "read"]
    assert verdicts(site.broker) == expected


def test_a_forbidden_will_is_dropped_and_its_client_admitted(open_site, files, tmp_path):
    with mosquitto(files, tmp_path) as control:
        for broker in (control, open_site(files).broker):
            with attempt(broker, "watcher", "watcher") as (watcher, _):
                watcher.subscribe("#")
                # the second takes the client id over, so its will comes later
                for topic in ("plant/gone", "data/reader"):
                    with attempt(broker, "c1", "reader", will=will_of(V5, topic, b"gone")) as (_, is_in):
                        assert is_in
                assert watcher.expect_message().topic == "data/reader"


def test_odd_lines_of_a_password_file_are_warned_of_and_the_others_served(open_site, files, tmp_path):
    first = files.passwords.read_text()
    files.put("ann", "second", {})
    second = next(line for line in files.passwords.read_text().splitlines() if line.startswith("ann:"))
    files.passwords.write_text(f"{first}bare-name\nno-hash:\n{second}\n")
    logins = [("reader", "pw"), ("ann", "pw"), ("ann", "second"), ("bare-name", ""), ("no-hash", "")]

    def admitted(broker):
        with contextlib.ExitStack() as stack:
            return [stack.enter_context(attempt(broker, f"c{at}", *login))[1] for at, login in enumerate(logins)]

    site = open_site(files)
    with mosquitto(files, tmp_path) as control:
        assert admitted(site.broker) == admitted(control)
    for line in range(len(USERS) + 1, len(USERS) + 4):
        site.broker.await_line("WARN", f"passwd:{line}:")


@pytest.mark.parametrize("rule", ["topic deny door/# # staff only", "topic deny door#", "pattern deny door/%u+"])
def test_a_deny_that_is_no_filter_is_refused_as_by_mosquitto(open_site, files, tmp_path, rule):
    files.acl.write_text(f"user ann\ntopic readwrite #\n{rule}\n")
    with pytest.raises(AssertionError, match="mosquitto has ended"), mosquitto(files, tmp_path):
        pass
    with pytest.raises(ExitedAtStart, match=r"acl:3: the deny rule .* is not a topic filter"):
        open_site(files)


def test_a_deny_that_is_no_filter_is_refused_in_a_users_file_and_in_the_list(open_site):
    rules = {"#": BOTH, "door/# ": DENY}
    for settings in ({"acl": rules}, {"users": {"ann": {"acl": rules}}}, {"anonymous-acl": rules}):
        with pytest.raises(ExitedAtStart, match=r"source.yml:\d+: .* is not a topic filter"):
            open_site(Settings("file", settings))
    with pytest.raises(ExitedAtStart, match=r"list.yml:\d+: .* is not a topic filter"):
        open_site(blacklist={"acl": [{"filters": rules}]})


def test_a_grant_that_is_no_filter_is_warned_of_and_still_withholds_the_rest(open_site):
    site = open_site()
    client = site.connect(site.user({"#": BOTH, "door/# ": READ}))
    site.broker.await_line("WARN", "source.yml:", "is not a topic filter")
    assert [may_publish(client, topic) for topic in ("hall", "door/open")] == [True, False]


def test_an_emptied_list_leaves_the_old_one_in_force(open_site):
    site = open_site(blacklist={"acl": [{"filters": {"door/#": DENY}}]})
    ann = site.user({"#": BOTH})
    site.list.write_text("")
    assert "list.yml is empty" in site.reload("black and white list")
    assert site.connect(ann).subscribe("door/#") == [NOT_AUTHORIZED]
