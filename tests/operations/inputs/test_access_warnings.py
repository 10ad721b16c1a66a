# SPDX-License-Identifier: Apache-2.0
"""An access setting that is named and has no effect stops the start, or gives a warning that cannot be missed."""

import pytest
import yaml

from harness import certificates
from harness.command_line import ANY_PORTS, check, running
from harness.transport import listener

SWITCHED_OFF = ("--auth-way=0", "--auth-ds=file", "--auth-path=users.yml")
SOURCE = {"datasource": "file", "conf-path": "users.yml"}


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "users.yml").write_text("password-hash: 0\nusers: {ann: {password: secret}}\nacl: {'#': 3}\n")
    (tmp_path / "unchecked.yml").write_text("auth-mode: 0\n")
    (tmp_path / "list.yml").write_text("auth: [{client: stolen, allow: false}]\n")
    return tmp_path


def warnings(folder, **settings):
    (folder / "c.yml").write_text(yaml.safe_dump(settings))
    status, report = check(folder, "--conf=c.yml")
    assert status == 0, report
    return "\n".join(line for line in report.splitlines() if line.startswith("WARNING: "))


@pytest.mark.parametrize(
    ("auth", "listeners", "part"),
    [
        (SOURCE, [], "auth.datasource"),
        ({"conf-path": "users.yml"}, [], "auth.conf-path"),
        ({"blacklist-path": "list.yml"}, [], "auth.blacklist-path"),
        ({"certificate-user": "cn"}, [], "auth.certificate-user"),
        (SOURCE, [{"auth": 1}, {}], "on listener tcp-2,"),
    ],
)
def test_a_forgotten_auth_way_stops_the_start(folder, auth, listeners, part):
    mqtt = {"listeners": [listener("tcp") | keys for keys in listeners]}
    (folder / "c.yml").write_text(yaml.safe_dump({"auth": auth, "mqtt": mqtt}))
    status, report = check(folder, "--conf=c.yml")
    assert status == 1 and all(text in report for text in (part, "--auth-way", "to username", "to anonymous")), report
    assert check(folder, "--conf=c.yml", "--auth-way=0")[0] == 0


def test_check_ends_with_the_warning_of_a_source_that_is_off(folder):
    status, report = check(folder, *SWITCHED_OFF, "--tcp=:1883")
    last = report.splitlines()[-1]
    assert status == 0
    assert last.startswith("WARNING: AUTHENTICATION IS OFF")
    assert all(part in last for part in ("set it to 1", "--auth-ds", "--auth-path"))
    assert report.count("AUTHENTICATION IS OFF") == 1


@pytest.mark.parametrize("log", ["--level=info", "--level=error", "--log-enable=false", "--conf=file-only.yml"])
def test_no_log_setting_keeps_the_warning_from_the_console(folder, log):
    (folder / "file-only.yml").write_text("log: {output: file, filename: broker.log}")
    with running(folder, *SWITCHED_OFF, *ANY_PORTS, log) as node:
        node.await_line("WARN", "AUTHENTICATION IS OFF", "--auth-way")


@pytest.mark.parametrize(
    ("auth", "listeners", "parts"),
    [
        ({"way": 0, "blacklist-path": "list.yml"}, [], ["IS OFF", "auth.blacklist-path"]),
        ({"way": 0, "certificate-user": "cn"}, [], ["IS OFF", "auth.certificate-user"]),
        ({**SOURCE, "way": 0}, [], ["IS OFF", "auth.way is anonymous"]),
        ({**SOURCE, "way": 1}, [{"auth": 0}], ["IS OFF", "every listener has auth: 0"]),
        (SOURCE, [{"auth": 0}], ["IS OFF", "every listener has auth: 0"]),
        ({**SOURCE, "way": 1, "conf-path": "unchecked.yml"}, [], ["no password is checked"]),
        ({**SOURCE, "way": 1, "certificate-user": "cn"}, [], ["auth.certificate-user is ignored", "ca-cert"]),
    ],
    ids=lambda value: " ".join(map(str, value))[:40],
)
def test_each_idle_setting_is_named(folder, auth, listeners, parts):
    found = warnings(folder, auth=auth, mqtt={"listeners": [listener("tcp") | keys for keys in listeners]})
    assert all(part in found for part in parts), found


def test_a_ca_without_a_tls_listener_is_named(folder):
    assert "mqtt.tls.ca-cert is ignored" in warnings(folder, mqtt={"tls": {"ca-cert": str(certificates.authority().ca)}})


def test_settings_that_have_their_effect_give_no_warning(folder):
    assert warnings(folder, mqtt={"tcp": ":1883"}) == ""
    auth = {**SOURCE, "way": 1, "blacklist-path": "list.yml", "certificate-user": "cn"}
    assert warnings(folder, auth=auth, mqtt={"listeners": [listener("mtls"), listener("tcp") | {"auth": 0}]}) == ""
    mixed = [listener("tcp") | {"auth": 1}, listener("ws")]
    assert warnings(folder, auth={**SOURCE, "way": 0}, mqtt={"listeners": mixed}) == ""
