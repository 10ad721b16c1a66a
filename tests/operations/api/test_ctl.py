# SPDX-License-Identifier: Apache-2.0
"""`corqtt ctl`, mostly with one broker.

operations/docs/test_runbooks.py and releases/deploy/test_rebalance.py have the commands for clusters.
"""

import contextlib
import http.server
import json
import os
import pty
import re
import signal
import subprocess
import threading
from pathlib import Path

import pytest
import yaml

from harness import DEADLINE, V5, Deadline
from harness.backup import Operator, url
from harness.broker import ROOT, SpawnedBroker
from harness.ctl import Ctl
from harness.login import PASSWORD, dashboard_command
from harness.ports import free_ports
from harness.servers.receiver import Receiver
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave, sleeper
from harness.transport import LOOPBACK
from harness.wire import CONNACK, Wire, connect, opened

# clears the screen, sets the title, goes to the line's start, and writes backwards
STEERING = "\x1b[2J\x1b]0;owned\x07\x9b1m\r\n\u202e\x7f"


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    directory = tmp_path_factory.mktemp("ctl")
    operator = Operator(directory)
    broker = SpawnedBroker(conf=yaml.safe_dump(operator.settings), arguments=store_flags("fjall", directory / "store"))
    yield broker, Ctl(directory, url(broker), "--token-file", operator.token_file)
    broker.stop()


def column(table, heading):
    return [row[table[0].index(heading)] for row in table[1:]]


def test_clients_are_listed_diagnosed_and_kicked(served):
    broker, ctl = served
    wires = [opened(broker, client_id=f"listed-{number:03}")[0] for number in range(120)]
    done = ctl.run("clients", "listed-")
    assert (len(done.stdout.splitlines()), done.stderr) == (101, "100 of 120; --limit shows more\n")
    assert len({client["id"] for client in ctl.json("clients", "listed-", "--limit=500")}) == 120
    assert column(ctl.table("clients", "listed-007", "--state=online"), "ONLINE") == ["yes"]
    assert ctl.json("why", "listed-007")["client"]["id"] == "listed-007"
    assert "no node knows" in ctl.run("why", "nobody", status=5).stderr

    ctl.run("kick", "listed-007")
    wires[7].expect_refused(0x98)
    ctl.run("kick", "nobody", status=5)
    assert ctl.json("status")["ok"]
    for wire in wires:
        wire.close()


def test_a_loss_needs_a_yes(served):
    broker, ctl = served
    client, (publisher, _) = sleeper(broker, "orders"), opened(broker)
    for number in range(130):
        publisher.publish("orders", f"order {number}".encode(), qos=1)
    assert column(ctl.table("queue", client, "-n", 2), "PAYLOAD") == ["order 0", "order 1"]
    assert "130 queued messages" in ctl.run("queue", client, "--purge", stdin="y\n", status=6).stderr

    def answer(text):
        keyboard, terminal = pty.openpty()
        os.write(keyboard, text)
        with open(keyboard), open(terminal) as stdin:
            return subprocess.run(
                [*ctl.command, "queue", client, "--purge"], stdin=stdin, env=ctl.env, timeout=DEADLINE, check=False
            )

    assert answer(b"\n").returncode == 6
    assert len(ctl.json("queue", client, "-n", 1000)) == 130
    assert answer(b"y\n").returncode == 0
    assert ctl.json("queue", client) == []
    ctl.run("kick", client, "--end-session", status=6)
    ctl.run("kick", client, "--end-session", "--yes")
    assert ctl.json("clients", client) == []


def test_retained_messages_and_bans(served):
    broker, ctl = served
    topic = "a/../b c/50%?"
    opened(broker)[0].publish(topic, b"kept", qos=1, retain=True)
    assert column(ctl.table("retained", "50%"), "TOPIC") == [topic]
    ctl.run("retained", "--delete", topic, status=6)
    ctl.run("retained", "--delete", "..", "--yes", status=2)
    ctl.run("retained", "--delete", topic, "--yes")
    assert ctl.json("retained", "50%") == []

    wire, _ = opened(broker, client_id="a&b=c")
    ctl.run("ban", "a&b=c", "--reason", "it floods", "--for", "1h")
    wire.expect_refused(0x98)
    assert column(ctl.table("ban"), "REASON") == ["it floods"]
    assert "it floods" in ctl.run("why", "a&b=c", status=1).stdout
    ctl.run("ban", "a&b=c", "--lift")
    opened(broker, client_id="a&b=c")[0].close()
    ctl.run("ban", "--address", "nonsense", status=2)


def test_no_text_of_a_client_steers_the_terminal(served):
    broker, ctl = served
    name = f"evil{STEERING}"
    wire, _ = admitted(broker, V5, name, username=name)
    wire.subscribe(name, 1)
    leave(wire)
    opened(broker)[0].publish(name, name.encode(), qos=1, retain=True)
    ctl.run("ban", "--user", name, "--reason", "evil")
    commands = [["clients", "evil"], ["why", name], ["queue", name], ["retained", "evil"], ["ban"], ["kick", name + "?"]]
    for words in [*commands, *(["--json", *words] for words in commands[:-1])]:
        done = subprocess.run([*ctl.command, *words], env=ctl.env, capture_output=True, timeout=DEADLINE, check=False)
        text = (done.stdout + done.stderr).decode()
        assert "evil" in text, words
        assert text.replace("\n", "").isprintable(), text
    assert len(ctl.table("clients", "evil")) == 2
    assert ctl.json("queue", name)[0]["payload"] == name
    ctl.run("ban", "--user", name, "--lift")


def test_a_trace_is_followed_until_ctrl_c_and_then_deleted(served):
    broker, ctl = served
    command = [*ctl.command, "trace", "traced"]
    with subprocess.Popen(command, env=ctl.env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as tracing:
        assert "tracing" in tracing.stderr.readline()
        opened(broker, client_id="traced")[0].publish("lamp", f"on{STEERING}".encode(), qos=1)
        line = next(line for line in tracing.stdout if "PUBLISH" in line)
        tracing.send_signal(signal.SIGINT)
    assert tracing.returncode == 0
    assert "lamp" in line
    assert line[:-1].isprintable()
    # a node keeps only eight
    for _ in range(8):
        ctl.run("trace", "--topic", "lamp", "--for", 0)


def test_top_and_scrub(served):
    broker, ctl = served
    wire, _ = opened(broker, client_id="chatty")
    deadline = Deadline("the topic and its publisher are the busiest")
    while [row.get("topic", row.get("id")) for rows in ctl.json("top", "-n", 1).values() for row in rows] != ["chatty", "chatter"]:
        deadline.left()
        for _ in range(2000):
            wire.publish("chatter", b"x")
    assert "chatty" in ctl.run("top").stdout
    assert ctl.json("scrub", "--wait")[0]["last_pass"]["bytes"] > 0
    assert column(ctl.table("scrub", "--status"), "DAMAGED COPIES") == ["0"]


def test_webhooks_bridges_and_dead_letters(spawn, tmp_path):
    operator, remote = Operator(tmp_path), spawn()
    with contextlib.closing(Receiver().open()) as receiver:
        receiver.answer = lambda request: 400 if b"poison" in request.body else 200
        bridge = {"name": "hub", "address": [f"mqtt://{remote.host}:{remote.port}"], "topics": [{"filter": "up/#"}]}
        settings = {"events": {"webhooks": [receiver.webhook(events=["client.connected"])]}, "mqtt": {"bridges": [bridge]}}
        broker = spawn(conf=yaml.safe_dump(settings | operator.settings), arguments=store_flags("fjall", tmp_path / "store"))
        ctl = Ctl(tmp_path, url(broker), "--token-file", operator.token_file)
        assert column(ctl.table("bridges", "--wait"), "STATE") == ["connected"]
        assert column(ctl.table("webhooks"), "WEBHOOK") == ["backend"]
        assert column(ctl.table("webhooks", "--test", "backend"), "STATUS") == ["200"]

        for name in ("poison-1", "poison-2"):
            opened(broker, client_id=name)[0].close()
        deadline = Deadline("both events are dead letters")
        while [source["count"] for source in ctl.json("dead-letters")] != [2]:
            opened(broker)[0].close()
            deadline.pause()
        step = "corqtt ctl dead-letters webhook/backend --resend or --delete; dead letters: 2"
        assert step in ctl.run("status", status=1).stdout
        assert "not done after" in ctl.run("status", "--wait", "--timeout=0", status=7).stderr
        assert "these sources have some: webhook/backend" in ctl.run("dead-letters", "backend", status=5).stderr
        first, _ = ctl.json("dead-letters", "webhook/backend")
        assert "--limit" in ctl.run("dead-letters", "webhook/backend", "--delete", "-n", "1", "--yes", status=2).stderr
        assert "failed again" in ctl.run("dead-letters", "webhook/backend", "--resend", status=1).stderr
        assert ctl.json("dead-letters", "webhook/backend", "--id", first["id"], "--delete", "--yes") == {"deleted": 1}
        receiver.answer = lambda _request: 200
        assert ctl.json("dead-letters", "webhook/backend", "--resend")["sent"] == 1
        ctl.run("dead-letters", "webhook/backend", status=5)
        broker.stop()


def test_a_saved_login_manages_users_and_goes_to_its_own_broker_only(spawn, tmp_path):
    (tmp_path / "users.yml").write_text("users: {}\n")
    for user, role in ("admin", "admin"), ("guest", "viewer"):
        dashboard_command("passwd", tmp_path / "operators.json", user, f"--role={role}", stdin=PASSWORD)
    settings = {"auth": {"way": 1, "datasource": "file", "conf-path": str(tmp_path / "users.yml")}}
    broker = spawn(
        conf=yaml.safe_dump(settings | {"dashboard": {"users-file": str(tmp_path / "operators.json"), "require-login": True}})
    )
    ctl, saved = Ctl(tmp_path), tmp_path / ".config/corqtt/ctl.json"
    assert "corqtt ctl login" in ctl.run(url(broker), "users", status=4).stderr
    ctl.run("login", url(broker), stdin="guess\n", status=4)
    assert not saved.exists()
    ctl.run("login", "guest", url(broker), stdin=PASSWORD)
    ctl.run("users", "add", "ann", "--generate", status=4)
    ctl.run("login", stdin=f"{PASSWORD}\r\n")
    assert saved.stat().st_mode & 0o777 == 0o600

    def reason(password):
        with contextlib.closing(Wire(broker, V5)) as wire:
            wire.send(connect(V5, "phone", username="ann", password=password.encode()))
            return wire.expect(CONNACK).reason

    generated = ctl.run("users", "add", "ann", "--generate", "--acl", "plant/#=1").stdout.strip()
    assert reason(generated) == 0
    ctl.run("users", "add", "ann", stdin="other\n", status=1)
    ctl.run("users", "passwd", "ann", stdin="another one\n")
    assert reason("another one") == 0
    assert ctl.json("users", "acl", "ann", "--acl", "door/+=3", "--delete", "plant/#") == [{"topic": "door/+", "access": 3}]
    ctl.run("users", "delete", "ann", "--yes")
    assert ctl.json("users") == []

    with contextlib.closing(Receiver().open()) as stranger:
        ctl.run("--url", stranger.url, "ban", "somebody", status=1)
        assert [request.headers.get("authorization") for request in stranger.requests] == [None]
    token = json.loads(saved.read_text())["by_url"][url(broker).removeprefix("--url=")]["token"]
    (tmp_path / "token").write_text(token)
    ctl.run("logout")
    assert token not in saved.read_text()
    ctl.run("users", "--token-file", tmp_path / "token", status=4)


def test_a_login_that_cannot_be_saved_changes_no_password(spawn, tmp_path):
    dashboard_command("passwd", tmp_path / "users.json", "admin", "--must-change", stdin=PASSWORD)
    broker = spawn(conf=yaml.safe_dump({"dashboard": {"users-file": str(tmp_path / "users.json"), "require-login": True}}))
    (tmp_path / "no-folder").touch()
    refusal = Ctl(tmp_path / "no-folder").run("login", url(broker), stdin=f"{PASSWORD}\nthe first try\n", status=1).stderr
    assert "the password is unchanged" in refusal and "XDG_CONFIG_HOME" in refusal
    assert "changed the password" in Ctl(tmp_path).run("login", url(broker), stdin=f"{PASSWORD}\nthe second try\n").stderr


def test_a_reload_that_ends_the_callers_login_succeeds(tmp_path):
    class Node(http.server.BaseHTTPRequestHandler):
        """A real broker also applies a new password by itself, and might do so before the reload."""

        def answer(self, status, content):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(content).encode())

        def do_POST(self):
            self.answer(200, [{"node": "", "err": "", "items": [{"what": "users", "of": "dashboard", "result": "applied"}]}])

        def do_GET(self):
            self.answer(401, {"error": "unauthorized", "detail": "log in"})

    with http.server.HTTPServer((LOOPBACK, 0), Node) as node, contextlib.ExitStack() as stack:
        threading.Thread(target=node.serve_forever, args=(0.01,), daemon=True).start()
        stack.callback(node.shutdown)
        assert "has ended your login" in Ctl(tmp_path).run(f"--url=http://{LOOPBACK}:{node.server_port}", "reload").stderr


def test_contexts_serve_several_brokers_and_an_initial_password_is_changed(spawn, tmp_path):
    ctl = Ctl(tmp_path)
    for name in ("staging", "production"):
        dashboard_command("passwd", tmp_path / f"{name}.json", "admin", "--must-change", stdin=PASSWORD)
        broker = spawn(conf=yaml.safe_dump({"dashboard": {"users-file": str(tmp_path / f"{name}.json"), "require-login": True}}))
        login = ("login", url(broker), "--context", name)
        assert "second line" in ctl.run(*login, stdin=PASSWORD, status=4).stderr
        ctl.run(*login, stdin=f"{PASSWORD}\na password for {name}\n")
        ctl.run("ban", name)

    def banned(*flags):
        return [ban["value"] for ban in ctl.json("ban", *flags)]

    assert (banned(), banned("--context=staging")) == (["production"], ["staging"])
    ctl.run("contexts", "use", "staging")
    assert banned() == ["staging"]
    ctl.run("login", "--context=production", stdin="a password for production\n")
    assert banned() == ["production"]
    assert [row["context"] for row in ctl.json("contexts", "delete", "staging")] == ["production"]
    assert "there are production" in ctl.run("ban", "--context=staging", status=2).stderr


def test_a_login_of_format_1_is_read_and_a_damaged_one_is_named(served, tmp_path):
    broker, operator = served
    address, token = url(broker).removeprefix("--url="), Path(operator.command[-1]).read_text().strip()
    (saved := tmp_path / ".config/corqtt/ctl.json").parent.mkdir(parents=True)
    saved.write_text(json.dumps({"format": 1, "current": address, "by_url": {address: {"token": token, "ca_cert": None}}}))
    assert Ctl(tmp_path).json("dead-letters") == []
    saved.write_text("{")
    assert f"{saved}; delete it" in Ctl(tmp_path).run("status", status=1).stderr


def test_an_absent_broker_and_a_wrong_command_line_have_their_own_exit_codes(served, tmp_path):
    ctl = Ctl(tmp_path, f"--url=http://127.0.0.1:{free_ports(1)[0]}")
    assert "no broker answers" in ctl.run("status", status=3).stderr
    ctl.run("status", "--wait", "--timeout=0", status=7)
    assert "'status'" in ctl.run("staus", status=2).stderr
    ctl.run("why", status=2)
    assert "by itself" in served[1].run("nodes", status=5).stderr


def test_bash_completes_each_command_of_the_manual(tmp_path):
    ctl = Ctl(tmp_path)
    script = ctl.run("completion", "bash").stdout
    script += 'COMP_WORDS=(corqtt ctl ""); COMP_CWORD=2; _corqtt corqtt "" ctl; echo "${COMPREPLY[@]}"'
    offered = subprocess.run(["bash"], input=script, capture_output=True, text=True, check=True).stdout.split()
    documented = set(re.findall(r"(?m)^\| `([a-z-]+)`", (ROOT / "docs/reference/commands.md").read_text()))
    commands = {word for word in offered if not word.startswith("-")} - {"help", "completion"}
    assert len(commands) == 31
    assert commands <= documented
