# SPDX-License-Identifier: Apache-2.0
"""The five kinds of outputs behind one interface. Each takes `numbered/#`, and its receiver is away until `open`.

A message is known by its key: its publisher, its QoS and its number.
"""

import base64
import contextlib
import itertools
import re
import select

import yaml

from harness import V5, Deadline, unique
from harness.bridges.brokers import Mosquitto, bridge, rule
from harness.bridges.link import Link
from harness.outputs.kafka_bridge import Gate
from harness.servers.receiver import Receiver
from harness.servers.sink_databases import Table
from harness.traffic.clients import Subscriber
from harness.wire import PUBLISH, connect, properties

ROOT = "numbered"
FILTER = f"{ROOT}/#"
DELIVERY_SECONDS = 90


def key_in(payload):
    name, qos, number = payload.split(maxsplit=3)[:3]
    return name, int(qos), int(number)


class Output(contextlib.ExitStack):
    """`keys` are further keys of its block in the settings."""

    # as the API and the metrics have it
    name = None
    # that of each publisher's messages
    keeps_order = True
    # Each node has a queue of its own, and refuses only its own clients.
    is_local = False

    def __init__(self):
        super().__init__()
        self.keys = {}

    def settings(self, directory):
        """The blocks of a node's settings. `directory` is that node's."""
        raise NotImplementedError

    def drop_oldest(self):
        self.keys |= {"buffer": {"full": "drop-oldest"}} if self.is_local else {"queue-full": "drop-oldest"}

    def serve_all_tenants(self):
        self.keys["tenant"] = "*"

    def await_collecting(self, site):
        """Returns once the output takes what any node of a new site acknowledges."""

    def open(self, site):
        raise NotImplementedError

    def received(self):
        """The keys that the receiver has got, in that order."""
        raise NotImplementedError

    def await_keys(self, keys):
        deadline = Deadline("", DELIVERY_SECONDS)
        while missing := set(keys).difference(received := self.received()):
            deadline.what = f"{self.name} delivers {len(missing)} more of {len(keys)} messages, {min(missing)} to {max(missing)}"
            deadline.pause()
        return received

    def verify(self, site):
        """Each acknowledged message arrives once, in the kind's order, and no refused one does."""
        received = self.await_keys(site.acknowledged)
        assert sorted(received) == sorted(site.acknowledged)
        self.verify_order(received)

    def verify_order(self, received):
        for flow in {key[:2] for key in received if self.keeps_order}:
            numbers = [key[2] for key in dict.fromkeys(received) if key[:2] == flow]
            late = [after for before, after in itertools.pairwise(numbers) if after < before]
            assert not late, f"{self.name} has delivered {late} of {flow} after a later message"

    def metric(self, node, name):
        return node.metric(f"corqtt_output_{name}", output=re.escape(self.name))


class Reader(Subscriber):
    """A subscriber that reads when it is asked for its messages."""

    def __init__(self, broker, topic_filter):
        super().__init__(unique("reader"), V5, topic_filter)
        self._keys = []
        self.open(broker)
        deadline = Deadline("SUBACK")
        while not self.is_subscribed:
            self.read()
            deadline.left()

    def greeting(self):
        # mosquitto 2.0.11 reorders the messages that it queues for a client. With this window it queues none.
        return connect(V5, self.name, keep_alive=0, block=properties(receive_maximum=65_535))

    def handle(self, found):
        self.note(found) if found.kind == PUBLISH and found.qos == 0 else super().handle(found)

    def note(self, found):
        self._keys.append(key_in(found.payload.decode()))

    def read(self):
        while select.select([self.socket], [], [], 0.05)[0]:
            assert self.readable(), f"the subscriber of {self.topic_filter} was closed"
        return list(self._keys)


class Connecting(Output):
    """Reaches its receiver through a link, and begins to collect when one node has got its session."""

    def __init__(self, port):
        super().__init__()
        self._link = self.enter_context(contextlib.closing(Link(port)))
        self._link.is_up = False

    def await_collecting(self, site):
        def states():
            return [of["state"] for of in site.api().get("/api/v1/bridges") if of["name"] == self.name.split("/")[1]]

        site.until(lambda: "disconnected" in states(), f"{self.name} collects")

    def open(self, _site):
        self._link.is_up = True


class Sink(Connecting):
    name, keeps_order = "sink/readings", False

    def __init__(self, postgres, directory):
        super().__init__(postgres.port)
        self._table = Table(postgres, directory, "payload text")

    def settings(self, _directory):
        return {"sinks": [self._table.sink({"payload": "payload"}, port=self._link.port, topics=[FILTER], **self.keys)]}

    def received(self):
        return [key_in(row["head"]) for row in self._table.rows("left(payload, 40) AS head")]


class Bridge(Connecting):
    name = "bridge/hub"

    def __init__(self, directory):
        remote = Mosquitto(directory / "mosquitto")
        super().__init__(remote.bridge_port)
        self.callback(remote.stop)
        self._reader = self.enter_context(contextlib.closing(Reader(remote, FILTER)))

    def settings(self, _directory):
        return {"mqtt": {"bridges": [bridge(self._link.port, rule(FILTER), notifications=False) | self.keys]}}

    def received(self):
        return self._reader.read()


class Webhook(Output):
    is_local = True

    def __init__(self, name="backend", topics=FILTER):
        super().__init__()
        self.name, self.keys = f"webhook/{name}", {"name": name, "topics": [topics], "batch": 50}
        self.receiver = self.enter_context(contextlib.closing(Receiver()))

    def settings(self, _directory):
        return {"events": {"webhooks": [self.receiver.webhook(events=["message.publish"]) | self.keys]}}

    def open(self, _site):
        self.receiver.open()

    def received(self):
        return [key_in(event["payload"]) for event in self.receiver.events]

    def verify_ids(self):
        """Each message has had an id of its own, and the same one in every attempt."""
        pairs = {(key_in(event["payload"]), event["id"]) for request in self.receiver.requests for event in request.events}
        assert len(pairs) == len({key for key, _ in pairs}) == len({event_id for _, event_id in pairs})


class Kafka(Output):
    name, is_local = "kafka", True

    def __init__(self, kafka):
        super().__init__()
        self._kafka, self._topic = kafka, unique("t")
        self._gate = self.enter_context(contextlib.closing(Gate(kafka)))
        self.options = {"brokers": [self._gate.address], "topic": self._topic}
        kafka.create(self._topic, partitions=2)

    def settings(self, directory):
        keys = {"kafka-options": self.options, "rules": {"topics": [FILTER]}, **self.keys}
        keys["buffer"] = {"path": str(directory / "kafka"), **keys.get("buffer", {})}
        (path := directory / "kafka.yml").write_text(yaml.safe_dump(keys))
        return {"bridge-way": 1, "bridge-path": str(path)}

    def serve_all_tenants(self):
        """It does by default."""

    def open(self, _site):
        self._gate.open()

    def received(self):
        records = [record.json for record in self._kafka.read(self._topic)]
        return [key_in(base64.b64decode(record["payload"]).decode()) for record in records if record["action"] == "publish"]


class Group(Output):
    """Has the default strategy, which keeps no order."""

    name, keeps_order = f"group/$share/workers/{FILTER}", False

    def settings(self, _directory):
        return {"mqtt": {"shared": {"declared": [{"group": "workers", "filter": FILTER, **self.keys}]}}}

    def open(self, site):
        self._worker = self.enter_context(contextlib.closing(Reader(site.living[0], self.name.removeprefix("group/"))))

    def received(self):
        return self._worker.read()


class OrderedGroup(Group):
    keeps_order = True

    def settings(self, directory):
        settings = super().settings(directory)
        settings["mqtt"]["shared"]["groups"] = {"workers": "hash-client"}
        return settings
