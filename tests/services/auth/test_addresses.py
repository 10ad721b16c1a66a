# SPDX-License-Identifier: Apache-2.0
"""A service whose name has a silent first address is reached at its second."""

import contextlib
import json

import pytest
import yaml

from harness import V5, Deadline
from harness.auth.deployment import ACCEPTED
from harness.auth.sources import Settings
from harness.faults.silent_name import NAME, silent_first
from harness.servers.receiver import Receiver
from harness.servers.service import Service
from harness.wire import Wire

pytestmark = pytest.mark.full


@pytest.mark.parametrize("name", ["redis", "postgresql", "mariadb"])
def test_a_database(open_site, sources, tmp_path, name):
    source = sources(name)
    with silent_first(tmp_path, source.server.port) as (port, prefix):
        text = json.dumps(source.settings).replace("127.0.0.1", NAME).replace(str(source.server.port), str(port))
        site = open_site(source, json.loads(text) | {"timeout": "8s"}, prefix=prefix)
        assert site.login(site.user()) == ACCEPTED


def test_an_http_source(open_site, tmp_path):
    with contextlib.closing(Service()) as service, silent_first(tmp_path, service.port) as (port, prefix):
        service.passwords["ann"] = "pw"
        source = Settings("http", {"auth-mode": 1, "auth-url": f"http://{NAME}:{port}/auth"})
        assert open_site(source, {"timeout": "8s"}, prefix=prefix).login(("ann", "pw")) == ACCEPTED


def test_a_webhook(spawn, tmp_path):
    with contextlib.closing(Receiver().open()) as receiver:
        own_port = int(receiver.url.split(":")[2].split("/")[0])
        with silent_first(tmp_path, own_port) as (port, prefix):
            webhook = {"name": "backend", "url": f"http://{NAME}:{port}/hook", "timeout": "8s"}
            broker = spawn(conf=yaml.safe_dump({"events": {"webhooks": [webhook]}}), prefix=prefix)
            with contextlib.closing(Wire(broker, V5)) as wire:
                wire.connect()
            deadline = Deadline("an event arrives")
            while not receiver.requests:
                deadline.pause()
