# SPDX-License-Identifier: Apache-2.0
"""`corqtt import mosquitto`: the settings that it writes, what it reports, and what it refuses."""

import pytest

from services.auth.migration import MUTUAL_TLS, TLS, corqtt

BRIDGE = "connection hub\naddress 127.0.0.1\ntopic a\n"


def addresses(migration):
    return [listener["address"] for listener in migration.settings["mqtt"]["listeners"]]


def test_limits_and_the_log(migration):
    printed = migration.run(
        "max_queued_messages 50\nmax_queued_bytes 9000\nmemory_limit 99000000\nmax_inflight_messages 0\nmax_keepalive 90\n"
        "max_packet_size 4000\nmessage_size_limit 3000\npersistent_client_expiration 2w\nretain_available false\nsys_interval 5\n"
        "log_type warning\nlog_type error\nlog_dest syslog\nallow_anonymous true\n"
        "listener 1883 ::1\nmax_qos 1\nmax_connections 7\nlistener 8080\nprotocol websockets\nsocket_domain ipv4\n"
        "global_max_connections 20\n"
    )
    capabilities = {
        "maximum-qos": 1,
        "maximum-inflight": 65535,
        "maximum-keepalive": 90,
        "maximum-packet-size": 3000,
        "maximum-session-expiry-interval": 14 * 86400,
        "retain-available": False,
    }
    assert migration.settings == {
        "log": {"level": "warn"},
        "auth": {"way": "anonymous"},
        "mqtt": {
            "http": "off",
            "listeners": [
                {"kind": "tcp", "address": "[::1]:1883", "max-connections": 7},
                {"kind": "ws", "address": "0.0.0.0:8080"},
            ],
            "limits": {"queue-messages": 50, "queue-bytes": 9000, "memory-max": 99000000, "connections": 20},
            "options": {
                "mosquitto-sys-topics": True,
                "overlapping-subscriptions": "copy-per-identifier",
                "sys-topic-resend-interval": 5,
                "capabilities": capabilities,
            },
        },
    }
    assert all(note in printed for note in (":7: message_size_limit", ":13: log_dest", ":16: max_qos"))


def test_a_websocket_listener_on_the_loopback_interface(migration):
    migration.run("allow_anonymous true\nlistener 9001 lo\nprotocol websockets\n")
    assert addresses(migration) == ["127.0.0.1:9001"]


def test_a_websocket_listener_on_another_interface_is_a_problem(migration):
    printed = migration.run("allow_anonymous true\nlistener 1883\nlistener 9001 eth0\nprotocol websockets\n", status=1)
    assert "name the address of the interface" in printed


def test_the_options_of_a_bridge(migration):
    migration.run(
        "port 1884\nconnection ../hub\naddresses localhost ::1:8883 # fallback\nclientid 007\nbridge_protocol_version mqttv50\n"
        "keepalive_interval 1\ncleansession true\ntry_private false\nbridge_outgoing_retain false\nbridge_max_packet_size 900\n"
        "notification_topic state\nbridge_capath /etc/ssl/certs/\nbridge_alpn mqtt\n"
        'topic "" IN 2 here there\ntopic "a b/#" both # why\n'
        "connection ..:hub\naddress localhost\ntopic c"
    )
    first, second = migration.settings["mqtt"]["bridges"]
    assert (second["name"], second["protocol"]) == ("_._hub-2", "3.1.1")
    assert first == {
        "name": "_._hub",
        "address": ["mqtts://localhost:1883", "mqtts://[::1]:8883"],
        "protocol": "5",
        "client-id": "007",
        "keepalive": "5s",
        "max-packet-size": 900,
        "clean-session": True,
        "try-private": False,
        "retain": False,
        "max-inflight": 20,
        "notifications": True,
        "notification-topic": "state",
        "tls": {"alpn": ["mqtt"]},
        "topics": [
            {"filter": "", "direction": "in", "qos": 2, "local-prefix": "here", "remote-prefix": "there"},
            {"filter": "a b/#", "direction": "both", "qos": 0},
        ],
    }


@pytest.mark.parametrize(
    "lines",
    [
        "mount_point tenant/\nacl_file acl",
        "mount_point a/b/",
        "psk_hint hint\npsk_file keys",
        "auth_plugin auth.so\nauth_opt_password hunter2",
        "bind_interface lo",
        "socket_domain ipv6",
        f"{TLS}require_certificate true",
        f"{TLS}use_identity_as_username true",
        f"{MUTUAL_TLS}use_identity_as_username true",
        f"{MUTUAL_TLS}use_subject_as_username true",
    ],
)
def test_a_listener_that_cannot_be_served_alike_is_commented_out(migration, lines):
    first = f"listener 8883\npassword_file passwd\n{MUTUAL_TLS}"
    printed = migration.run(f"per_listener_settings true\n{first}listener 8884\npassword_file passwd\n{lines}", status=1)
    written = (migration.out / "corqtt.yml").read_text()
    assert addresses(migration) == [":8883"]
    assert ":8884" in written and "commented out" in printed and "hunter2" not in printed + written


def test_a_mount_point_becomes_a_tenant(migration):
    printed = migration.run("listener 8883\nmount_point acme/\nlistener 8884\nallow_anonymous true")
    assert [each.get("tenant") for each in migration.settings["mqtt"]["listeners"]] == ["acme", None]
    assert "corqtt ctl tenants add acme" in printed


def test_a_unix_socket_needs_no_private_directory(migration):
    migration.directory.chmod(0o755)
    migration.run("listener 0 s\nallow_anonymous true")
    assert addresses(migration) == [f"{migration.directory}/s"]


@pytest.mark.parametrize("line", ["bridge_psk abc123", "bridge_require_ocsp true", "bridge_tls_version tlsv1.3", "bridge_new true"])
def test_a_bridge_that_would_lose_a_protection_is_commented_out(migration, line):
    printed = migration.run(BRIDGE + line, status=1)
    assert f":4: {line.split()[0]}: " in printed and "abc123" not in printed
    assert migration.settings["mqtt"]["bridges"] is None


def test_a_bridge_that_may_not_connect_fails_the_import_and_the_defaults_are_listed(migration):
    printed = migration.run(f"max_queued_messages 5\n{BRIDGE}bridge_cafile certs/ca.pem\nbridge_insecure true", status=1)
    assert all(words in printed for words in (":6: bridge_insecure", "name that certificate itself", "8,192 messages in flight"))
    assert "1,000 messages" not in printed and "a bridge's refuses publishers" in printed


@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("pasword_file passwd", 1),
        ("allow_zero_length_clientid false", 1),
        ("sys_interval 0", 1),
        ("log_colour true", 0),
        ("user nobody", 0),
    ],
)
def test_a_lost_directive_is_listed_and_fails_if_it_could_restrict_access(migration, line, status):
    assert f"mosquitto.conf:2: {line.split()[0]}: " in migration.run(f"listener 1883\n{line}", status)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("listener 70000", ":1: listener: expected a whole number from 0 to 65535"),
        ("listener 0", ":1: listener: port 0 needs"),
        ("\nallow_anonymous no", ":2: allow_anonymous: expected true or false"),
        ("ann:hunter2", ":1: expected a directive"),
        ("acl_file acl\nacl_file passwd", ":2: acl_file: repeats mosquitto.conf:1"),
        ("acl_file acl\nper_listener_settings true", ":2: per_listener_settings: comes too late"),
        ("include_dir missing", ":1: include_dir: cannot read"),
        ("log_dest file", ":1: log_dest: expected a path"),
        ("persistent_client_expiration 1ü", ":1: persistent_client_expiration: expected"),
        ("remote_password hunter2", ":1: remote_password: belongs to a bridge"),
        ("connection hub\ntopic a", ":1: connection: a bridge needs an address"),
        ("connection hub\ntopic a\naddress ann:hunter2@localhost", ":3: address: expected HOST"),
        (f"{BRIDGE}topic a up", ":4: topic: expected out, in or both"),
        (b"acl_file m\xfcll", ": line 1 is not UTF-8"),
    ],
)
def test_a_wrong_line_is_named_and_nothing_is_written(migration, text, message):
    done = migration.attempt(text)
    assert done.returncode == 1 and f"mosquitto.conf{message}" in done.stdout
    assert "hunter2" not in done.stdout and not migration.out.exists()


def test_a_file_as_editors_save_it(migration):
    migration.run(b"\xef\xbb\xbflistener\t1884 # all\r\n  # M\xfcnchen\r\n\r\n\tpassword_file  passwd \r\n")
    assert addresses(migration) == [":1884"]


def test_a_result_that_would_not_start_fails(migration):
    done = migration.attempt("password_file missing")
    assert done.returncode == 1 and f"cannot read {migration.directory}/missing" in done.stdout


@pytest.mark.parametrize("name", ["corqtt.yml", "auth.yml"])
def test_no_file_is_overwritten(migration, name):
    migration.out.mkdir()
    (migration.out / name).write_text("mine")
    done = migration.attempt("password_file passwd")
    assert done.returncode == 1 and f"{name} exists" in done.stdout
    assert {path.name: path.read_text() for path in migration.out.iterdir()} == {name: "mine"}


def test_usage(tmp_path):
    for words in ("--help", "import --help", "import mosquitto -h"):
        done = corqtt(*words.split(), cwd=tmp_path)
        assert done.returncode == 0 and "corqtt import mosquitto FILE --out=DIR" in done.stdout
    for words in ("", "mosquitto a.conf", "mosquitto a.conf --out=", "emqx a.conf --out=out"):
        assert corqtt("import", *words.split(), cwd=tmp_path).returncode == 2


def test_a_written_persistence_false_gets_the_memory_store_and_a_note(migration):
    assert ":1: persistence: with storage-way: memory, a restart loses" in migration.run("persistence false\n")
    assert migration.settings["storage-way"] == "memory"
