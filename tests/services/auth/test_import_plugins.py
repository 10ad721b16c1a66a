# SPDX-License-Identifier: Apache-2.0
"""Files for mosquitto 2.1, which has plugins for passwords and rules. The full tier confirms each verdict with the real one."""

import os
import re
from pathlib import Path

import pytest

from harness.ports import free_ports
from harness.transport import LOOPBACK
from services.auth.test_import_verdicts import OF_ANN, PUBLIC, TOPICS, everybody, verdicts

PASSWORDS = "PLUGINS/mosquitto_password_file.so\nplugin_opt_password_file passwd"
RULES = "PLUGINS/mosquitto_acl_file.so\nplugin_opt_acl_file acl"
LOADED = f"plugin_load users {PASSWORDS}\nplugin_load rules {RULES}"
ANN, RULED = {"ann": TOPICS}, {"ann": OF_ANN}
ONLY_RULES = {"anonymous": PUBLIC, "ann": OF_ANN, "wrong": OF_ANN, "unknown": []}

# A configuration, and the verdicts of each LISTENER in it.
CASES = {
    "plugin": (f"LISTENER\nplugin {PASSWORDS}\nplugin {RULES}\nLISTENER", [RULED, RULED]),
    "global_plugin": (f"per_listener_settings true\nglobal_plugin {PASSWORDS}\nLISTENER\nLISTENER\nplugin {RULES}", [ANN, RULED]),
    "plugin_use": (
        f"{LOADED}\nLISTENER\nplugin_use users\nplugin_use rules\nLISTENER\nplugin_use users\nLISTENER",
        [RULED, ANN, {}],
    ),
    "only rules": (
        f"plugin_load rules {RULES}\nallow_anonymous true\nLISTENER\nplugin_use rules\nLISTENER",
        [ONLY_RULES, everybody(TOPICS)],
    ),
    "rules beside password_file": (f"password_file passwd\nplugin_load rules {RULES}\nLISTENER\nplugin_use rules", [RULED]),
    "option after plugin_use": (
        "plugin_load users PLUGINS/mosquitto_password_file.so\nLISTENER\nplugin_use users\nauth_opt_password_file passwd",
        [ANN],
    ),
    "anonymous off": (
        "allow_anonymous true\npassword_file passwd\nLISTENER\nlistener_allow_anonymous false\nLISTENER",
        [ANN, {"anonymous": TOPICS, **ANN}],
    ),
    "anonymous on": (
        f"allow_anonymous false\nplugin {PASSWORDS}\nplugin {RULES}\nLISTENER\nlistener_allow_anonymous true\nLISTENER",
        [{"anonymous": PUBLIC, **RULED}, RULED],
    ),
}


def filled(text, plugins="/usr/lib"):
    """The configuration with free ports, and those ports."""
    ports = free_ports(text.count("LISTENER"))
    lines = (f"listener {port} {LOOPBACK}" for port in ports)
    return re.sub("LISTENER", lambda _: next(lines), text).replace("PLUGINS", str(plugins)), ports


@pytest.mark.parametrize("name", CASES)
def test_logins_and_rules(migration, name):
    text, ports = filled(CASES[name][0])
    migration.run(text)
    with migration.corqtt():
        assert [verdicts("tcp", port) for port in ports] == CASES[name][1]


@pytest.mark.full
@pytest.mark.mosquitto21
@pytest.mark.parametrize("name", CASES)
def test_the_real_mosquitto_agrees(migration, name):
    if not (folder := os.environ.get("CORQTT_TEST_MOSQUITTO_2_1")):
        pytest.skip("CORQTT_TEST_MOSQUITTO_2_1 does not name the folder of mosquitto 2.1")
    text, ports = filled(CASES[name][0], next(Path(folder).rglob("mosquitto_acl_file.so")).parent)
    migration.conf.write_text(text)
    with migration.mosquitto(program=Path(folder, "mosquitto")):
        assert [verdicts("tcp", port) for port in ports] == CASES[name][1]


@pytest.mark.parametrize(
    "lines",
    [
        "plugin_load own /usr/lib/mosquitto_dynamic_security.so\nplugin_opt_config_file hunter2\nplugin_use own",
        "plugin_load own /usr/lib/mosquitto_acl_file.so\nplugin_use own",
        "plugin_load own /usr/lib/mosquitto_acl_file.so\nplugin_opt_new hunter2\nplugin_opt_acl_file acl\nplugin_use own",
        "plugin_load own /usr/lib/mosquitto_password_file.so\nplugin_opt_password_file other\nplugin_use own",
        "listener_require_token true",
        "enable_proxy_protocol 2",
        "accept_protocol_versions 5",
    ],
)
def test_what_is_not_understood_closes_its_listener(migration, lines):
    printed = migration.run(f"password_file passwd\nlistener 1883\nlistener 1884\n{lines}", status=1)
    assert [each["address"] for each in migration.settings["mqtt"]["listeners"]] == [":1883"]
    assert "commented out" in printed and "hunter2" not in printed


@pytest.mark.parametrize("line", ["acl_fiel acl", f"plugin_load unused {RULES}"])
def test_what_is_not_understood_and_has_no_listener_closes_all(migration, line):
    migration.run(f"listener 1883\nallow_anonymous true\n{line}", status=1)
    assert migration.settings["mqtt"]["listeners"] == [{"address": "localhost:1883"}]


@pytest.mark.parametrize("line", ["plugin_use users", "listener_allow_anonymous true", "plugin_opt_acl_file acl"])
def test_a_line_without_its_listener_or_plugin_is_named(migration, line):
    done = migration.attempt(line)
    assert done.returncode == 1 and f"mosquitto.conf:1: {line.split()[0]}: " in done.stdout


def test_the_other_directives_of_2_1(migration):
    migration.run(
        "global_plugin /usr/lib/mosquitto_persist_sqlite.so\nplugin_opt_sync normal\npersistent_client_expiration 90s\n"
        "allow_anonymous true\nlistener 8080\nprotocol websockets\nwebsockets_origin https://app.example\n"
        "listener_auto_id_prefix web-\nlistener 9883\nprotocol http_api"
    )
    assert migration.settings["storage-way"] == "fjall"
    assert migration.settings["mqtt"]["listeners"] == [
        {"kind": "ws", "address": ":8080", "allowed-origins": ["https://app.example"]}
    ]
