# SPDX-License-Identifier: Apache-2.0
"""`--check` where some of the broker's folders are not mounted."""

import subprocess

import pytest
import yaml

from harness import DEADLINE
from harness.broker import binary

TLS = {"server-cert": "volume/tls.crt", "server-key": "volume/tls.key"}
SETTINGS = {
    "users": {"auth": {"way": 1, "datasource": "file", "conf-path": "volume/users.yml"}},
    "mqtt-certificate": {"mqtt": {"listeners": [{"kind": "tls", "address": ":8883", "tls": TLS}]}},
    "dashboard-certificate": {"dashboard": {"tls": TLS}},
    "cluster-secret": {"cluster": {"members": ["127.0.0.1:7947"], "secret-file": "volume/secret"}},
    "tokens": {"dashboard": {"tokens-file": "volume/tokens"}},
}


def check(folder, settings, variables=""):
    (folder / "corqtt.yml").write_text(yaml.safe_dump(settings))
    env = {"CORQTT_CHECK_OPTIONAL_DIRS": f"{folder}/other:{folder}/volume", "CORQTT_CHECK_OPTIONAL_VARIABLES": variables}
    command = [binary(), "--conf=corqtt.yml", "--check"]
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert "CORQTT_CHECK" not in done.stdout
    return done.returncode, "not checked: " in done.stdout


@pytest.mark.parametrize("name", SETTINGS)
def test_a_file_may_be_missing_only_with_its_whole_folder(tmp_path, name):
    assert check(tmp_path, SETTINGS[name]) == (0, True)
    (tmp_path / "volume/..data").mkdir(parents=True)
    assert check(tmp_path, SETTINGS[name]) == (0, True)
    (tmp_path / "volume/another").touch()
    assert check(tmp_path, SETTINGS[name]) == (1, False)


def test_other_errors_still_count(tmp_path):
    assert check(tmp_path, {}) == (0, False)
    assert check(tmp_path, SETTINGS["users"] | {"log": {"levle": "debug"}}) == (1, False)
    assert check(tmp_path, SETTINGS["users"] | {"dashboard": {"tokens-file": "volume-2/tokens"}}) == (1, True)


def test_a_path_may_need_a_variable_that_is_listed_as_optional(tmp_path):
    settings = {"storage-path": "${DATA}/store"}
    assert check(tmp_path, settings, "OTHER") == (1, False)
    assert check(tmp_path, settings, "OTHER:DATA") == (0, True)
    assert check(tmp_path, settings, "*") == (0, True)
    assert check(tmp_path, settings | {"log": {"levle": "debug"}}, "*")[0] == 1
