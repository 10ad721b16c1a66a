# SPDX-License-Identifier: Apache-2.0
"""Sites of 0.7.0 that rely on each changed default are upgraded by doing what `--check` says, and nothing else.

There are three, because logins, a port that is open without `auth.way`, and HTTP without a login exclude each other. Every edit
takes its place and its value from a note. The brokers have a network of their own, and so can use the usual ports.
"""

import contextlib
import os
import re
import shlex
import subprocess
from types import SimpleNamespace

import pytest
import yaml

from harness import DEADLINE, V5, V311
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED
from harness.broker import binary
from harness.command_line import check, running
from harness.http import MQTT, Api
from harness.namespaces import Namespaces
from harness.sessions import attempt, leave
from harness.transport import LOOPBACK, Endpoint, listener, socket_path

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")]

CONF, USERS, LIST = "corqtt.yml", "users.yml", "list.yml"
NOBODY = 65534
PRESENCE, BIRTHS = "$SYS/brokers/+/clients/pump/connected", "$sparkplug/certificates/#"
BIRTH = "spBv1.0/plant/NBIRTH/line1"
# These stay, because they describe the site and ask for nothing that 0.7.0 did not.
LASTING = re.compile("whoever reaches|no address is set for HTTP|every change over HTTP needs a login")
# Every site that has run gets these, since its settings cannot show what its clients do.
ABOUT_CLIENTS = ("has expired is no longer sent again", "mqtt.shared.max-attempts: 0")


class Operator:
    """Has the site's files, and one method for each kind of note. Its docstring is the pattern of that note."""

    def __init__(self, folder, files):
        self.folder, self.files, self.headers = folder, files, {}
        self.save()

    def save(self):
        for name, content in self.files.items():
            (self.folder / name).write_text(yaml.safe_dump(content, sort_keys=False))

    def remarks(self):
        """What `--check` says beside the settings."""
        status, report = check(self.folder, f"--conf={CONF}")
        text = report.partition("\nnotes:\n" if status == 0 else "would not start:\n")[2]
        assert text, report
        assert status != 0 or all(words in text for words in ABOUT_CLIENTS), report
        lines = (line.strip() for line in text.splitlines() if not LASTING.search(line))
        return [line for line in lines if not any(words in line for words in ABOUT_CLIENTS)]

    def follow(self, *steps):
        """Follows one remark after the other, and checks again each time. Each step must be asked for. Returns what is left."""
        followed = set()
        for _ in range(20):
            remarks = self.remarks()
            asked = [(step, match) for line in remarks for step in steps if (match := re.search(step.__doc__, line))]
            if not asked:
                assert followed == set(steps), remarks
                return remarks
            step, match = asked[0]
            step(*match.groups())
            self.save()
            followed.add(step)
        raise AssertionError(f"these stay although they were followed: {remarks}")

    def entry(self, line):
        """The list of entries that has the one in this line, and its index there."""
        for key, entries in yaml.compose((self.folder / LIST).read_text()).value:
            for index, entry in enumerate(entries.value):
                if entry.start_mark.line + 1 == int(line):
                    return self.files[LIST][key.value], index
        raise AssertionError(f"no entry begins in line {line}")

    def rules(self, place):
        match place.split():
            case ["the", "user", name]:
                return self.files[USERS]["users"][name]["acl"]
            case ["the", "role", name]:
                return self.files[USERS]["roles"][name]
            case ["line", line, *_]:
                entries, index = self.entry(line)
                return entries[index]["filters"]
        raise AssertionError(f"unknown place: {place}")

    def keep_limit(self, common, names):
        r"""the common rule "(.+)" no longer limits these users.*: (.+); to keep that limit, copy the rule into their acl"""
        for name in names.split(", "):
            self.rules(f"the user {name}")[common] = self.files[USERS]["acl"][common]

    def name_dollar_topics(self, places, examples):
        r"""for (.+), the rule "#" no longer grants topics that begin with \$.* add those in use there, such as (.+)"""
        rules = dict(re.findall(r'"(\S+)": (\w+)', examples))
        for each in [self.rules(place) for place in places.split(", ")]:
            each.update(rules)

    def restore_pattern(self, line, key, former):
        r"""in line (\d+) of the black and white list, (\w+) .* in 0.7.0 it meant "(.+)"; write that"""
        entries, index = self.entry(line)
        entries[index][key] = former

    def remove_idle_entry(self, line):
        r"""in line (\d+) of the black and white list, .* in 0.7.0 it matched no client; remove the entry"""
        entries, index = self.entry(line)
        del entries[index]

    def remove_password(self):
        r"""the list checks no password.*; remove the key"""
        for entry in self.files[LIST]["auth"]:
            entry.pop("password", None)

    def admit_everybody(self, way):
        r"""nothing says who may use it;.* set auth.way .* or to (\w+) to admit everybody"""
        self.files[CONF]["auth"] = {"way": way}

    def open_socket(self, path, mode):
        r"""may connect to (\S+);.* give the socket mode: "(\d+)" in mqtt.listeners"""
        next(block for block in self.files[CONF]["mqtt"]["listeners"] if block["address"] == path)["mode"] = mode

    def list_plain_listener(self, kind):
        r"""applies only to the quic listener, not to (\w+) .* to keep listeners in the clear, list them in mqtt.listeners"""
        mqtt = self.files[CONF]["mqtt"]
        mqtt["listeners"] = [{"kind": kind, "address": mqtt.pop(kind)}]

    def trust_loopback(self, key, value):
        r"""HTTP callers on this machine need a login.* write dashboard\.(\S+): (\w+) to trust"""
        self.files[CONF]["dashboard"] = {key: yaml.safe_load(value)}

    def issue_token(self, command, key, header, scheme):
        r"""need a login.* run `corqtt (.+)` as .* set dashboard\.(\S+) to FILE, .* the header (\S+): (\w+) TOKEN"""
        words = shlex.split(command.replace("FILE", "tokens.txt").replace("NAME", "script"))
        done = subprocess.run([binary(), *words], cwd=self.folder, capture_output=True, text=True, check=True, timeout=DEADLINE)
        self.files[CONF]["dashboard"] = {key: "tokens.txt"}
        self.headers = {header: f"{scheme} {done.stdout.strip()}"}


@pytest.fixture
def network():
    with contextlib.closing(Namespaces(2)) as network:
        yield network


@contextlib.contextmanager
def serving(folder, network, program):
    """Runs the site's broker in the first network, and stops it cleanly."""
    with running(folder, f"--conf={CONF}", prefix=network.prefix(0), program=program) as node:
        node.await_line("server started")
        yield
        node.process.terminate()
        assert node.wait() == 0, node.log


@contextlib.contextmanager
def session(endpoint, client_id, username=None, password=b"pw", version=V5):
    """A client with a persistent session, which must be admitted."""
    wire, connack = attempt(endpoint, version, client_id, username=username, password=username and password)
    with contextlib.closing(wire):
        assert connack.reason == ACCEPTED, (client_id, connack)
        yield wire
        leave(wire)


def plant_files(socket):
    def user(**keys):
        return {"password": "pw", **keys}

    listeners = [{"address": ":1883"}, {"kind": "unix", "address": str(socket), "auth": "anonymous"}]
    return {
        CONF: {
            "storage-path": "data",
            "auth": {"way": "username", "datasource": "file", "conf-path": USERS, "blacklist-path": LIST},
            "events": {"topics": True},
            "mqtt": {"listeners": listeners, "options": {"sparkplug-aware": True}},
        },
        USERS: {
            "password-hash": 0,
            "acl": {"config/#": "read"},
            "roles": {"viewer": {"#": "read"}},
            "users": {
                "backend": user(acl={"#": "readwrite"}),
                "wall": user(roles=["viewer"]),
                "audit": user(),
                "pump": user(acl={"plant/#": "write"}),
            },
        },
        LIST: {
            "auth": [
                {"client": "van-*-lost", "allow": False},
                {"remote": "10.0.0.0/8", "allow": False},
                {"username": "kiosk", "remote": "10.*.9.9:*", "password": "unchecked", "allow": True},
            ],
            "acl": [{"username": "audit", "filters": {"#": "read"}}, {"username": "kiosk", "filters": {"plant/#": "write"}}],
        },
    }


def publish_all(logins, socket, round_):
    """Each kind of client publishes once. Returns the payloads, in order."""
    payloads = [f"{name} {round_}".encode() for name in ("pump", "kiosk", "local")]
    with session(logins, "pump", "pump") as pump, session(logins, "kiosk", "kiosk", None) as kiosk:
        assert [pump.publish("plant/a", payloads[0], qos=1).reason, kiosk.publish("plant/a", payloads[1], qos=1).reason] == [0, 0]
    command = ["mosquitto_pub", "--unix", socket, "-t", "plant/a", "-q", "1", "-m", payloads[2]]
    subprocess.run(command, user=NOBODY, group=NOBODY, extra_groups=[], check=True, timeout=DEADLINE)
    wire, connack = attempt(logins, V5, "van-7", username="pump", password=b"pw")
    wire.close()
    assert connack.reason == BAD_LOGIN
    return payloads


def test_nobody_is_locked_out_and_no_queued_message_is_lost(previous, network, tmp_path):
    socket = socket_path()
    socket.parent.chmod(0o755)
    operator = Operator(tmp_path, plant_files(socket))
    logins, readers = Endpoint("tcp", network.host(0), 1883), ("backend", "wall", "audit")
    with serving(tmp_path, network, previous), network.inside(1):
        for name in readers:
            with session(logins, name, name) as reader:
                for topic_filter in ("plant/#", PRESENCE):
                    reader.subscribe(topic_filter, 1)
                if name == "backend":
                    assert reader.publish("config/a", qos=1).reason == NOT_AUTHORIZED
        with session(logins, "witness", "backend") as witness:
            witness.publish(BIRTH, b"metrics", qos=1)
            witness.subscribe(PRESENCE, 1)
            payloads = publish_all(logins, socket, "before")
            # the event is published some time after the connection
            witness.expect_message()

    of_list = (operator.remove_password, operator.restore_pattern, operator.remove_idle_entry)
    of_rules = (operator.keep_limit, operator.name_dollar_topics)
    left = operator.follow(*of_list, *of_rules, operator.open_socket)
    # these are about what an operator does later, and ask for no edit
    assert len(left) == 2 and "now drops its delayed messages" in left[0] and "the will of a client" in left[1], left

    with serving(tmp_path, network, None), network.inside(1):
        payloads += publish_all(logins, socket, "after")
        for name in readers:
            with session(logins, name, name) as reader:
                messages = [reader.expect_message() for _ in range(len(payloads) + 2)]
                assert [each.payload for each in messages if each.topic == "plant/a"] == payloads
                assert sum(each.topic.endswith("/pump/connected") for each in messages) == 2
                reader.subscribe(BIRTHS)
                assert reader.expect_message().payload == b"metrics"
                if name == "backend":
                    assert reader.publish("config/a", qos=1).reason == NOT_AUTHORIZED


@pytest.mark.parametrize("address", [":1883", "0.0.0.0:1883"])
def test_anonymous_clients_on_other_machines_still_get_in(previous, network, tmp_path, address):
    operator = Operator(tmp_path, {CONF: {"storage-path": "data", "mqtt": {"tcp": address, "ws": "off"}}})
    endpoint = Endpoint("tcp", network.host(0), 1883)
    with serving(tmp_path, network, previous), network.inside(1):
        with session(endpoint, "till", version=V311) as till:
            till.subscribe("orders", 1)
        with session(endpoint, "shop") as shop:
            shop.publish("orders", b"before", qos=1)

    assert operator.follow(operator.admit_everybody) == []

    with serving(tmp_path, network, None), network.inside(1), session(endpoint, "till", version=V311) as till:
        assert till.expect_message().payload == b"before"


@pytest.mark.parametrize("remedy", ["trust_loopback", "issue_token"])
def test_a_local_script_and_a_plain_listener_beside_quic_keep_working(previous, network, tmp_path, remedy):
    mqtt = {"tcp": f"{LOOPBACK}:1883", "ws": "off", "quic": f"{LOOPBACK}:2000", "tls": listener("mtls")["tls"]}
    operator = Operator(tmp_path, {CONF: {"storage-path": "data", "mqtt": mqtt}})
    endpoint, http = Endpoint("tcp", LOOPBACK, 1883), SimpleNamespace(http=(LOOPBACK, 8080))

    def run_script(payload):
        Api(http, operator.headers).post(f"{MQTT}/message", {"topic_name": "orders", "payload": payload, "qos": 1})

    with serving(tmp_path, network, previous), network.inside(0):
        with session(endpoint, "till") as till:
            till.subscribe("orders", 1)
        run_script("before")

    left = operator.follow(operator.list_plain_listener, getattr(operator, remedy))
    # the settings cannot show that every script has a token
    assert len(left) == (remedy == "issue_token") and all("token tokens.txt NAME" in line for line in left), left

    with serving(tmp_path, network, None), network.inside(0):
        run_script("after")
        with session(endpoint, "till") as till:
            assert [till.expect_message().payload for _ in range(2)] == [b"before", b"after"]
