# SPDX-License-Identifier: Apache-2.0
"""What clients do. A scenario is a list of steps; the actions of one step do not wait for each other's answers."""

import dataclasses
import reprlib
from dataclasses import dataclass, field

from harness import V5

# Seconds. A short interval is over after a step with `lapse`; a far one outlasts any run.
SHORT, FAR = 1, 3600
# In place of a node's number: whichever node HAProxy chooses.
BALANCER = -1
FILLER = bytes(range(33, 127))
BRIEF = reprlib.Repr()
BRIEF.maxstring = BRIEF.maxother = 110
BRIEF.maxtuple = 4


class Described:
    """Prints as the call that makes it, without the defaults."""

    def __repr__(self):
        def shown(each):
            value = getattr(self, each.name)
            is_nested = isinstance(value[0] if isinstance(value, tuple) and value else value, Described)
            text = repr(value) if is_nested else BRIEF.repr(value)
            if each.default is dataclasses.MISSING:
                return text if each.default_factory is dataclasses.MISSING else value and f"{each.name}={text}"
            return value != each.default and f"{each.name}={text}"

        return f"{type(self).__name__}({', '.join(filter(None, map(shown, dataclasses.fields(self))))})"


record = dataclass(frozen=True, repr=False)


@record
class Messages(Described):
    """`count` messages that go to the topics in turn. Each payload begins with `NUMBER.INDEX `, unless `size` is 0."""

    number: int
    topics: tuple
    count: int = 1
    size: int = 16
    qos: int = 0
    retain: bool = False
    properties: dict = field(default_factory=dict)

    def __iter__(self):
        filler = FILLER * (self.size // len(FILLER) + 1)
        for index in range(self.count):
            name = b"%d.%d " % (self.number, index) if self.size else b""
            yield self.topics[index % len(self.topics)], name + filler[: max(self.size - len(name), 0)]

    @property
    def expiry(self):
        return self.properties.get("message_expiry")


@record
class Connect(Described):
    """`client` is a name in the scenario. A client that is connected takes its own session over."""

    client: str
    client_id: str
    version: int = V5
    node: int = 0
    clean: bool = True
    keep_alive: int = 600
    username: str = None
    password: bytes = None
    will: Messages = None
    will_delay: int = 0
    properties: dict = field(default_factory=dict)

    @property
    def session_expiry(self):
        if self.version == V5:
            return self.properties.get("session_expiry", 0)
        return 0 if self.clean else FAR


@record
class Filter(Described):
    text: str
    qos: int = 0
    no_local: bool = False
    retain_as_published: bool = False
    retain_handling: int = 0

    @property
    def options(self):
        return self.qos | self.no_local << 2 | self.retain_as_published << 3 | self.retain_handling << 4

    @property
    def is_shared(self):
        return self.text.startswith("$share/")

    def matches(self, topic):
        levels = self.text.split("/")[2 if self.is_shared else 0 :]
        names = topic.split("/")
        if topic.startswith("$") and levels[0] in ("+", "#"):
            return False
        if levels[-1] == "#":
            levels.pop()
            names = names[: len(levels)]
        return len(levels) == len(names) and all(level in ("+", name) for level, name in zip(levels, names, strict=True))


@record
class Subscribe(Described):
    client: str
    filters: tuple
    identifier: int = None


@record
class Unsubscribe(Described):
    client: str
    filters: tuple


@record
class Publish(Described):
    """With `aliases`, the client gives each topic an alias, and reuses the oldest at CONNACK's maximum."""

    client: str
    messages: Messages
    aliases: bool = False


@record
class Request(Publish):
    """The client of `reply` publishes that as soon as it gets this message."""

    reply: Publish = None


@record
class Leave(Described):
    """`reason` is that of DISCONNECT. With None, the connection ends without that packet."""

    client: str
    reason: int | None
    session_expiry: int = None


@record
class Drop(Leave):
    """The operator's event of this step ends the connection. At mosquitto, the client ends it without DISCONNECT."""

    reason: None = None


@record
class ReadSlowly(Described):
    """During this step, the client reads at most `size` bytes in each interval of `seconds`, and nothing in the first."""

    client: str
    size: int
    seconds: float


@record
class Break(Described):
    """The client resets its connection after so many messages of this step, and connects again."""

    client: str
    after: int
    connect: Connect


@record
class Restart(Described):
    """SIGTERM, and a start as soon as the node has ended."""

    node: int


@record
class Crash(Described):
    """SIGKILL, and a start so many seconds later."""

    node: int
    seconds: float


@record
class Drain(Described):
    """Lasts until the next `Checkpoint`."""

    node: int


@record
class Recovery(Described):
    """Waits until the node is back, or has no clients if it is drained."""


@record
class Checkpoint(Described):
    """Waits until the cluster has only the `wills` that are not due, and then compares all retained messages."""

    wills: int


class Step:
    """With `lapse`, the step lasts until each SHORT interval is over.

    Nothing acknowledges a will or a message of QoS 0. If they are retained, the step lasts until a new subscriber of the
    filter `retained` gets them at every node.

    At corqtt, the step begins after `pause` seconds, with what the `operator` does.
    """

    def __init__(self, *actions, lapse=False, retained=None, pause=0, operator=None):
        self.actions, self.lapse, self.retained, self.pause, self.operator = actions, lapse, retained, pause, operator

    def __repr__(self):
        names = ("lapse", "retained", "pause", "operator")
        notes = [f"{name}={BRIEF.repr(value)}" for name in names if (value := getattr(self, name))]
        return f"Step({', '.join([*map(repr, self.actions), *notes])})"
