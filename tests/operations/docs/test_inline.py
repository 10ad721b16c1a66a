# SPDX-License-Identifier: Apache-2.0
"""The commands that task pages have in sentences and tables run as they are written, with their placeholders filled in."""

import re

import pytest

from harness import Deadline
from harness.broker import ROOT
from harness.manual.examples import Examples
from operations.docs.test_examples import TASK_PAGES

PROGRAM = re.compile(
    r"(corqtt|cargo|curl|docker|dpkg|helm|journalctl|kill|kubectl|mosquitto_\w+|openssl|python3|sha256sum|source|sudo|systemctl) "
    r"|scripts/"
)
PLACEHOLDERS = {"FILE": "users.yml", "USER": "admin", "FILTER": "a/#", "ACCESS": "read", "NAME": "acme", "CLIENT": "archive"}

# Each command, in the order in which it runs, and a pattern for what it prints.
WITHOUT_A_BROKER = {
    "corqtt --version": r"^corqtt \d",
    "source <(corqtt ctl completion bash)": "^$",
    "corqtt passwd FILE USER --hash=scram": "added",
    "scripts/package.sh --help": "arm64",
}
ON_A_STOPPED_STORE = {"corqtt store load FILE": r"\d+ rows loaded", "corqtt store compact": "bytes before"}
ON_A_CLUSTER = {
    "corqtt ctl clients --sort queue": "archive",
    "corqtt ctl clients --sort reconnects": "archive",
    "corqtt ctl top": "readings",
    "corqtt ctl queue CLIENT --purge": "dropped 20 messages",
    "corqtt ctl kick CLIENT --end-session": "ended the session of archive",
    "corqtt ctl ban CLIENT": "banned archive",
}
TRACE = "corqtt ctl trace --topic FILTER"
TRIALS = ("corqtt --conf=FOLDER/corqtt.yml", "corqtt --conf=site/NAME/corqtt.yml")
# Where other tests run a command, with arguments of their own.
RUN_BY = {
    "corqtt ctl groups NAME --purge": "services/groups/test_removed.py",
    "corqtt ctl roles set pump --acl 'plant/%c/#=write' --publish-rate 10": "services/auth/test_shared_roles.py",
    "corqtt ctl users passwd": "services/auth/test_changeover.py",
    "corqtt ctl roles delete": "services/auth/test_shared_roles.py",
    "corqtt ctl roles share --url URL": "releases/upgrade/test_roles.py",
    "corqtt ctl outputs NAME --purge": "operations/docs/test_connect.py",
    "corqtt ctl why CLIENT": "operations/docs/test_operate.py",
    "cargo build --release": "operations/docs/test_readme.py",
    "scripts/three-node.sh": "operations/docs/test_readme.py",
    "python3 presence.py localhost 1883": "services/events/test_topics.py",
    "docker compose up --detach --wait NODE": "releases/hosts/test_image.py",
    "journalctl -u corqtt -p err": "releases/hosts/test_package.py",
    "systemctl status corqtt": "releases/hosts/test_package.py",
    "helm rollback": "releases/hosts/test_chart.py",
    "kubectl scale": "releases/hosts/test_chart.py",
    "kill -9": "durability/crash",
}
DECLARED = {*WITHOUT_A_BROKER, *ON_A_STOPPED_STORE, *ON_A_CLUSTER, TRACE, *TRIALS, *RUN_BY}


def inline_commands(name):
    return {span for span in Examples(name).page.code_spans() if PROGRAM.match(span)}


def filled(command, **values):
    return re.sub(r"\b([A-Z]{4,})\b", lambda found: (PLACEHOLDERS | values)[found[1]], command)


def run_all(terminal, commands, typed=None, **values):
    for command, pattern in commands.items():
        printed = terminal.run(filled(command, **values), typed=typed)
        assert re.search(pattern, printed), f"$ {command}\n{printed}"


def test_each_command_in_a_sentence_or_a_table_has_a_test_or_a_reason():
    inline = set().union(*map(inline_commands, TASK_PAGES))
    blocks = [block.code() for name in TASK_PAGES for block in Examples(name).blocks if block.is_shell]
    tested = " ".join(" ".join([*blocks, *DECLARED]).split()) + " "
    # the first words of a tested command, such as `corqtt ctl drain`, only name it
    assert sorted(command for command in inline if f"{command} " not in tested) == []
    assert DECLARED - inline == set()
    assert [test for test in RUN_BY.values() if not (ROOT / "tests" / test).exists()] == []


def test_the_commands_that_need_no_broker(checkout):
    run_all(checkout, WITHOUT_A_BROKER, typed="a password\na password\n")


def test_the_commands_for_a_stopped_store(checkout):
    checkout.serve()
    checkout.run("mosquitto_pub -q 1 -r -t a -m b")
    checkout.broker.interrupt()
    checkout.run("corqtt store dump > store.dump && rm -r data")
    run_all(checkout, ON_A_STOPPED_STORE, FILE="store.dump")
    checkout.serve()
    assert checkout.run("mosquitto_sub -t a -C 1") == "b\n"


@pytest.mark.full
def test_the_commands_for_a_cluster(site):
    terminal = site.terminal
    trace = terminal.start(filled(TRACE))
    deadline = Deadline("the trace shows a packet")
    while "PUBLISH" not in trace.printed():
        site.mqtt("pub", 1, "-i archive -t a/c -m traced")
        deadline.pause()
    site.queue_messages(1)
    run_all(terminal, ON_A_CLUSTER, typed="y\n")

    terminal.run("corqtt ctl logout")
    assert not terminal.succeeds("corqtt ctl nodes")
    terminal.run("corqtt ctl login admin < site/admin.password")
    assert "c03" in terminal.run("corqtt ctl nodes")


@pytest.mark.full
def test_a_trial_on_one_machine(checkout):
    anywhere, in_place = TRIALS
    checkout.run("corqtt init site c01=127.0.0.1 c02=127.0.0.1 c03=127.0.0.1 && mv site/c03 elsewhere")
    for command in (filled(in_place, NAME="c01"), filled(in_place, NAME="c02"), filled(anywhere, FOLDER="elsewhere")):
        checkout.start(command)
    checkout.wait_until("corqtt ctl login --url https://127.0.0.1:8080 --ca-cert site/ca.pem < site/admin.password")
    checkout.wait_until("[ $(corqtt ctl --json nodes | jq length) = 3 ] && corqtt ctl status")
