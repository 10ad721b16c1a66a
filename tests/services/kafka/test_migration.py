# SPDX-License-Identifier: Apache-2.0
"""docs/migrating-from-comqtt.md: files in comqtt's form, with Redis auth, the list, the bridge and the dashboard all on."""

import contextlib
import string
import types
import urllib.request
from pathlib import Path

import pytest

from harness import DEADLINE, V5, unique
from harness.command_line import running, until
from harness.ports import free_ports
from harness.servers.redis import Redis
from harness.transport import LOOPBACK, Endpoint
from harness.wire import CONNACK, Wire, connect

FILES = Path(__file__).parents[2] / "operations/inputs/comqtt"
ANN = {"username": "ann", "password": b"pw"}


def render(name, /, **words):
    return string.Template((FILES / name).read_text()).substitute(words)


@pytest.mark.parametrize("count", [1, 3])
def test_comqtts_files_start_with_everything_on(kafka, tmp_path, count):
    topic = unique("t")
    kafka.create(topic)
    with contextlib.ExitStack() as stack:
        redis = stack.enter_context(contextlib.closing(Redis()))
        redis.command("HSET", "comqtt-auth", "ann", '{"password":"pw","allow":true}')
        redis.command("HSET", "comqtt-acl:ann", "plant/#", "3")
        shared = {"redis": redis.address, "kafka": kafka.address(), "topic": topic, "storage_way": 1 if count == 1 else 3}
        (tmp_path / "config").mkdir()
        for name in ("auth-redis.yml", "blacklist.yml", "bridge-kafka.yml"):
            (tmp_path / "config" / name).write_text(render(name, **shared))

        ports = [dict(zip(("tcp", "ws", "http", "gossip", "grpc"), free_ports(5), strict=True)) for _ in range(count)]
        for place, own in enumerate(ports):
            words = {**shared, **own, "name": f"c0{place + 1}", "seed": ports[0]["gossip"], "bootstrap": place == 0}
            text = render("broker.yml", **words) + (render("cluster.yml", **words) if count > 1 else "")
            (tmp_path / f"config/node{place}.yml").write_text(text)
            stack.enter_context(running(tmp_path, "-conf", f"./config/node{place}.yml")).await_line("server started")

        def client(place):
            server = types.SimpleNamespace(endpoint=Endpoint("tcp", LOOPBACK, ports[place]["tcp"]))
            return stack.enter_context(contextlib.closing(Wire(server, V5)))

        for client_id, login in (("stolen-1", ANN), ("guess", {**ANN, "password": b"no"})):
            refused = client(-1)
            refused.send(connect(V5, client_id, **login))
            assert refused.expect(CONNACK).reason >= 0x80
        subscriber, publisher = client(0), client(-1)
        subscriber.connect(**ANN)
        subscriber.subscribe("plant/#", 1)
        publisher.connect(**ANN)
        assert publisher.publish("plant/secret", b"x", qos=1).reason == 0x87
        publisher.publish("plant/a", b"21.5", qos=1)
        assert subscriber.expect_message().payload == b"21.5"
        until(lambda: any(record.json.get("topics") == ["plant/a"] for record in kafka.read(topic)), "Kafka has the record")
        for own in ports:
            with urllib.request.urlopen(f"http://{LOOPBACK}:{own['http']}/dashboard/", timeout=DEADLINE) as page:
                assert page.headers.get_content_type() == "text/html"
