# SPDX-License-Identifier: Apache-2.0
"""Users, tokens and logins of the HTTP interface."""

import re
import subprocess
from pathlib import Path

from . import DEADLINE
from .broker import Broker, SpawnedBroker, binary
from .http import Answer, Api

PASSWORD = "correct horse"


def dashboard_command(*words: object, stdin: str = "") -> str:
    """Runs `corqtt dashboard`, and returns what it prints."""
    command = [binary(), "dashboard", *map(str, words)]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, check=True, timeout=DEADLINE).stdout.strip()


def bearer(broker: Broker, token: str) -> Api:
    return Api(broker, {"Authorization": f"Bearer {token}"})


def try_login(broker: Broker, username: str, password: str, headers: dict[str, str] | None = None) -> Answer:
    return Api(broker, headers).request("POST", "/dashboard/login", {"username": username, "password": password})


def log_in(broker: Broker, username: str = "admin", password: str = PASSWORD) -> Api:
    return bearer(broker, try_login(broker, username, password).expect(200)["token"])


def initial_password_file(broker: SpawnedBroker) -> Path:
    """The file that the log names. In a cluster, the first leader writes it."""
    line = broker.await_line("created the dashboard user admin")
    return Path(re.findall(r"file=(\S+)", line)[0])


def first_login(broker: SpawnedBroker) -> Api:
    """Gives the first admin `PASSWORD`, and logs in with it."""
    initial = initial_password_file(broker).read_text().strip()
    log_in(broker, "admin", initial).post("/dashboard/profile/password", {"old_password": initial, "new_password": PASSWORD})
    return log_in(broker)
