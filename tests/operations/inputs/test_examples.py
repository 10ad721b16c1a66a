# SPDX-License-Identifier: Apache-2.0
"""comqtt's three example command lines, as docs/internals/details/comqtt.md shows them, on their own ports."""

import contextlib
import os
import re
import types

import pytest

from harness import V5
from harness.broker import ROOT
from harness.command_line import running
from harness.namespaces import Namespaces
from harness.transport import LOOPBACK, Endpoint
from harness.wire import opened


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
def test_the_three_examples_form_a_cluster_once_the_third_has_another_http_port(tmp_path):
    page = (ROOT / "docs/internals/details/comqtt.md").read_text()
    first, second, third = (line.split() for line in re.findall(r"^corqtt (--node-name=c0\d .*)$", page, re.MULTILINE))
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Namespaces(1)))

        def start(arguments):
            return stack.enter_context(running(tmp_path, *arguments, prefix=network.prefix(0)))

        def client(port):
            with network.inside(0):
                wire, _ = opened(types.SimpleNamespace(endpoint=Endpoint("tcp", LOOPBACK, port)), V5)
            return stack.enter_context(contextlib.closing(wire))

        for arguments in (first, second):
            start(arguments).await_line("server started")
        failing = start(third)
        assert failing.wait() == 1
        failing.await_line("ERROR", "1882", "--http")
        start([*third, "--http=:1884"]).await_line("server started")

        subscribers = [client(port) for port in (1883, 1885)]
        for subscriber in subscribers:
            subscriber.subscribe("t", 1)
        client(1887).publish("t", b"hello", qos=1)
        assert [subscriber.expect_message().payload for subscriber in subscribers] == [b"hello"] * 2
