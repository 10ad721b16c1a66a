# SPDX-License-Identifier: Apache-2.0
"""Draws a scenario from a seed. Topics, groups and client ids contain the seed, so seeds can share a broker."""

import dataclasses
import itertools
import random

from harness import V5, V31, V311
from protocol.differential.scenario import (
    FAR,
    SHORT,
    Break,
    Connect,
    Filter,
    Leave,
    Messages,
    Publish,
    ReadSlowly,
    Step,
    Subscribe,
    Unsubscribe,
)
from protocol.differential.sessions import Sessions

KB, MB = 1000, 1_000_000
NEVER = 0xFFFF_FFFF
ODD_LEVELS = ("", "", " ", "a b", "A", "ü", "温度", "😀", "$x", "$SYS", "%u", "*", ".", "..", "a:b,c", "\\", '"', "l" * 300)
ODD_IDS = ("{}/a/b", "{} x", "{}+#", "${}", "{}-üñí-设备", "../{}", "{}:00:1A:2B", "{}" + "x" * 200, "{}" + "y" * 5000)
PROPERTIES = {
    "payload_format": (0, 1),
    "message_expiry": (0, FAR, FAR, 10**6, NEVER),
    "content_type": ("application/json", "", "ü"),
    "response_topic": ("reply/to", "/"),
    "correlation_data": (b"\0\xff", b"", b"c" * 2000),
    "user_property": ([("k", "v")], [("k", "2"), ("", ""), ("k", "1")], [(f"k{n}", "v" * 40) for n in range(60)]),
}
# Bounds on what all subscribers of one burst get together, which is what a seed costs.
BURST_COPIES, BURST_BYTES = 30_000, 80 * MB


@dataclasses.dataclass
class Device:
    """What a client keeps over its connections."""

    name: str
    client_id: str
    version: int
    is_persistent: bool
    # A broker may give a group's message to a member that it does not fit, so such a client joins no group.
    maximum_packet_size: int | None
    # Its will is retained on this topic, and so is its first message after each CONNECT.
    presence: str | None


def draw(seed):
    return Generator(seed).scenario()


class Generator:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.seed = seed
        self.numbers = itertools.count(1)
        self.sessions = Sessions()
        self.steps = []
        self.retained, self.emptied = {}, set()
        self.root = self.pick(*["s{}"] * 6, "/s{}", "$s{}", "site/s{}").format(seed)
        self.topics = sorted({self.topic() for _ in range(self.random.randint(3, 7))})
        self.groups = [f"$share/{self.pick('g', 'g', 'ü $')}{seed}-{n % 2}/{self.filter_text()}" for n in range(3)]
        self.devices = {name: self.device(name) for name in "abcdef"[: self.random.randint(3, 6)]}
        # Each lapse costs seconds of waiting.
        self.lapses_left = self.pick(0, 0, 1)

    def pick(self, *choices):
        return self.random.choice(choices)

    def chance(self, share):
        return self.random.random() < share

    def some(self, choices, share):
        return {name: self.pick(*values) for name, values in choices.items() if self.chance(share)}

    def scenario(self):
        for device in self.devices.values():
            self.connect(device)
        for _ in range(self.random.randint(2, 6)):
            self.subscribe()
        moves = {self.publish: 10, self.subscribe: 5, self.unsubscribe: 1, self.leave: 3, self.connect: 5, self.publish_once: 1}
        drawn = self.random.choices(list(moves), list(moves.values()), k=self.random.randint(15, 40))
        for _ in range(self.pick(0, 1, 1, 2)):
            drawn.insert(self.random.randrange(len(drawn)), self.burst)
        for move in drawn:
            (move if self.sessions.online() else self.connect)()
        self.finish()
        return self.steps

    def add(self, *actions, lapse=False):
        published = [messages for action in actions for messages in self.sessions.apply(action)]
        acknowledged = [action.messages for action in actions if isinstance(action, Publish) and action.messages.qos]
        retained = [messages for messages in published if messages.retain]
        self.retained.update(dict.fromkeys(topic for messages in retained for topic in messages.topics))
        unconfirmed = [topic for messages in retained if messages not in acknowledged for topic in messages.topics]
        watched = f"{self.root}/#" if len(unconfirmed) > 1 else next(iter(unconfirmed), None)
        self.lapses_left -= lapse
        self.steps.append(Step(*actions, lapse=lapse, retained=watched))

    # names

    def topic(self):
        depth = self.pick(0, 1, 1, 1, 2, 2, 2, 3, 3, 4) if self.chance(0.97) else self.pick(30, 120)
        return "/".join([self.root, *(self.pick(*ODD_LEVELS) if self.chance(0.15) else self.pick("a", "b") for _ in range(depth))])

    def filter_text(self, topic=None):
        levels = [level if self.chance(0.75) else "+" for level in (topic or self.pick(*self.topics)).split("/")]
        if self.chance(0.5):
            levels[self.random.randint(0, len(levels)) :] = ["#"]
        return "/".join(levels)

    def device(self, name):
        version = self.pick(V31, V311, V311, V5, V5, V5)
        client_id = (self.pick(*ODD_IDS) if self.chance(0.25) else "{}").format(f"s{self.seed}{name}")
        if self.chance(0.1):
            client_id = f"{self.pick('nodered_', 'nodered')}{self.random.getrandbits(64):016x}"
        limit = self.pick(500, 20 * KB, MB) if version == V5 and self.chance(0.15) else None
        presence = f"{self.root}/status-{name}" if self.chance(0.15) else None
        return Device(name, client_id, version, self.chance(0.6), limit, presence)

    # connections

    def connect(self, device=None):
        offline = [each for name, each in self.devices.items() if name not in self.sessions.online()]
        device = device or self.pick(*(offline if offline and self.chance(0.7) else self.devices.values()))
        if not device.maximum_packet_size and self.chance(0.05):
            device.version = self.pick(V31, V311, V5)
        connect = self.connect_packet(device, clean=self.chance(0.15 if device.is_persistent else 0.9))
        actions = [connect]
        if self.chance(0.25):
            actions.append(self.subscription(connect))
        if device.presence:
            actions.append(Publish(device.name, Messages(next(self.numbers), (device.presence,), qos=self.qos(), retain=True)))
        if self.chance(0.15):
            actions.append(Publish(device.name, self.messages(connect.version)))
        self.add(*actions)

    def connect_packet(self, device, clean):
        settings = {"node": self.random.randrange(3), "clean": clean, "keep_alive": self.pick(600, 600, 0, 65535)}
        if self.chance(0.2):
            settings.update(username=self.pick("user", "other", "ü@x/y"), password=self.pick(None, b"secret", b""))
        if device.presence:
            settings["will"] = Messages(next(self.numbers), (device.presence,), qos=self.qos(), retain=True)
        elif self.chance(0.4):
            settings["will"] = self.will(device.version)
            if device.version == V5:
                settings["will_delay"] = self.pick(0, 0, FAR, SHORT if self.lapses_left > 0 else 0)
        if device.version == V5:
            choices = {"receive_maximum": (1, 2, 10, 100, 65535), "topic_alias_maximum": (0, 1, 10, 65535)}
            properties = self.some(choices, 0.4)
            properties |= self.some({"request_problem_information": (0, 1), "request_response_information": (0, 1)}, 0.1)
            if device.is_persistent:
                properties["session_expiry"] = self.pick(FAR, FAR, NEVER, SHORT if self.lapses_left > 0 else FAR)
            if device.maximum_packet_size:
                properties["maximum_packet_size"] = device.maximum_packet_size
            settings["properties"] = properties
        # Under load, a take-over can last longer than a SHORT interval.
        old = self.sessions.get(device.name)
        if old and old.online and SHORT in (old.connect.session_expiry, old.connect.will_delay):
            self.leave(device.name)
        return Connect(device.name, device.client_id, device.version, **settings)

    def will(self, version):
        number, retain = next(self.numbers), self.chance(0.3)
        # mosquitto omits some wills that are due. Retained on a topic in use, ours would replace a message that it keeps.
        topic = self.pick(*self.topics) + (f"/will{number}" if retain else "")
        properties = self.some(PROPERTIES, 0.15) if version == V5 else {}
        return Messages(number, (topic,), 1, self.pick(16, 16, 300, 20 * KB, 65535), self.qos(), retain, properties)

    def leave(self, client=None):
        connect = self.sessions[client or self.pick(*self.sessions.online())].connect
        reason = self.pick(0, None, 4 if connect.version == V5 else None)
        expiry = None
        if connect.version == V5 and connect.session_expiry and reason is not None and self.chance(0.2):
            expiry = self.pick(0, FAR)
        self.add(Leave(connect.client, reason, expiry), lapse=SHORT in (connect.session_expiry, connect.will_delay))

    def publish_once(self):
        """A script that writes CONNECT, PUBLISH and DISCONNECT at once."""
        version = self.pick(V31, V311, V5)
        client_id = "" if version != V31 and self.chance(0.5) else f"s{self.seed}once"
        messages = dataclasses.replace(self.messages(version), qos=0)
        self.add(Connect("once", client_id, version, self.random.randrange(3)), Publish("once", messages), Leave("once", 0))

    def finish(self):
        """Each session fetches its queue. Then nothing is left for the next seed."""
        for name in [name for name, session in self.sessions.items() if not session.online]:
            self.add(dataclasses.replace(self.sessions[name].connect, clean=False, will=None, will_delay=0))
        self.add(*(Leave(name, 0) for name in self.sessions))
        self.add(*(Connect(name, device.client_id, V311) for name, device in self.devices.items()))
        if self.retained:
            self.add(Publish("a", Messages(next(self.numbers), tuple(self.retained), len(self.retained), 0, 1, True)))
        self.add(*(Leave(name, 0) for name in self.devices))

    # subscriptions

    def qos(self):
        return self.pick(0, 1, 2)

    def subscribe(self):
        self.add(self.subscription(self.sessions[self.pick(*self.sessions.online())].connect))

    def subscription(self, connect, topic=None):
        known = list(self.sessions[connect.client].filters) if connect.client in self.sessions else []
        filters = {}
        for _ in range(self.pick(1, 1, 1, 2, 4)):
            text = self.pick(*known) if known and not topic and self.chance(0.2) else self.filter_text(topic)
            if not self.devices[connect.client].maximum_packet_size and not topic and self.chance(0.25):
                text = self.pick(*self.groups)
            filters[text] = Filter(text, self.qos())
            if connect.version == V5 and self.chance(0.5):
                no_local = self.chance(0.4) and not filters[text].is_shared
                filters[text] = Filter(text, self.qos(), no_local, self.chance(0.5), self.pick(0, 1, 2))
        identifier = self.pick(1, 2, next(self.numbers), 268_435_455) if connect.version == V5 and self.chance(0.6) else None
        return Subscribe(connect.client, tuple(filters.values()), identifier)

    def unsubscribe(self):
        client = self.pick(*self.sessions.online())
        texts = [*self.sessions[client].filters, self.filter_text()]
        self.add(Unsubscribe(client, tuple(self.random.sample(texts, min(len(texts), self.pick(1, 1, 3))))))

    # messages

    def messages(self, version):
        topics = tuple(self.random.sample(self.topics, min(len(self.topics), self.pick(1, 1, 3))))
        count, size = self.pick(1, 1, 3, 5), self.pick(16, 16, 16, 120, 400, 3 * KB, 17 * KB, 70 * KB)
        if self.chance(0.02):
            count, size = 1, self.random.randint(MB // 2, 5 * MB)
        elif self.chance(0.08) and topics[0] not in self.emptied:
            # Only its topic tells an empty message from others.
            topics, count, size = topics[:1], 1, 0
            self.emptied.add(topics[0])
        properties = self.some(PROPERTIES, 0.2) if version == V5 else {}
        return Messages(next(self.numbers), topics, count, size, self.qos(), self.chance(0.3), properties)

    def publish(self):
        client = self.pick(*self.sessions.online())
        version = self.sessions[client].connect.version
        messages = self.messages(version)
        lapse = version == V5 and self.lapses_left > 0 and self.chance(0.1)
        if lapse:
            messages.properties["message_expiry"] = SHORT
        self.add(Publish(client, messages, aliases=version == V5 and self.chance(0.4)), lapse=lapse)

    def burst(self):
        qos = self.pick(0, 0, 0, 1, 1, 2)
        topics, count, size, retain = self.burst_shape(qos)
        online = self.sessions.online()
        resumable = [client for client in online if qos and len(online) > 1 and self.can_resume(client)]
        breaks = resumable and self.chance(0.7)
        reader = self.pick(*(resumable if breaks else online))
        if breaks:
            online.remove(reader)
            # What is under way at QoS 0, or for a group, need not come again.
            unreliable = [text for text, (each, _) in self.sessions[reader].filters.items() if each.is_shared or not each.qos]
            if unreliable:
                self.add(Unsubscribe(reader, tuple(unreliable)))
        # A burst that nobody reads compares nothing.
        text = self.pick(f"{self.root}/#", f"{self.root}/a/+" if len(topics) > 1 else topics[0])
        self.add(Subscribe(reader, (Filter(text, self.pick(1, 2) if breaks else self.qos()),)))

        audience = [client for client, _ in self.sessions.matching(topics[0])]
        count = min(count, BURST_COPIES // len(audience), BURST_BYTES // len(audience) // size)
        if qos:
            # Each turn of a subscriber's window can take a write to the disk.
            count = min(count, 200 * min(self.sessions[each].connect.properties.get("receive_maximum", 20) for each in audience))
        publishers = self.random.sample(online, 1 if len(topics) > 1 else min(len(online), self.pick(1, 1, 3)))
        actions = []
        for client in publishers:
            messages = Messages(next(self.numbers), tuple(topics[:count]), max(count // len(publishers), 1), size, qos, retain)
            actions.append(Publish(client, messages, aliases=self.sessions[client].connect.version == V5 and self.chance(0.8)))
        if self.chance(0.6):
            actions.append(self.slow_reading(reader, count * size * audience.count(reader)))
        if breaks:
            again = dataclasses.replace(self.sessions[reader].connect, clean=False, node=self.random.randrange(3))
            actions.append(Break(reader, self.random.randint(1, count // 2 + 1), again))
        self.add(*actions)

    def burst_shape(self, qos):
        """Topics, count, size and retain: many small messages, tens of MB, or many topics."""
        kind = self.pick("many", "large", "wide")
        if kind == "many":
            return [self.pick(*self.topics)], self.random.randint(1000, 4000 if qos else 20_000), self.pick(16, 100, 1000), False
        if kind == "large":
            size = self.pick(10 * KB, 50 * KB, 300 * KB, 3 * MB)
            return [self.pick(*self.topics)], self.random.randint(6 * MB, 15 * MB if qos else 40 * MB) // size, size, False
        count = self.random.randint(200, 3000)
        name = self.pick("d", "device-", "building-7-floor-3-room-12-sensor-temperature-")
        topics = [f"{self.root}/a/{name}{n}" for n in range(count // self.pick(1, 1, 2))]
        return topics, count, self.pick(16, 200), self.chance(0.25)

    def slow_reading(self, client, total):
        rate = max(MB, total // self.pick(1, 2, 5))
        seconds = self.pick(0.01, 0.01, 0.05, 0.5)
        return ReadSlowly(client, int(rate * seconds), seconds)

    def can_resume(self, client):
        """After a reset, the broker may find the end before or after the new CONNECT, which matters only to a will."""
        connect = self.sessions[client].connect
        return connect.session_expiry >= FAR and not connect.will
