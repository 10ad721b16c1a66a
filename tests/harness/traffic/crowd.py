# SPDX-License-Identifier: Apache-2.0
"""The clients of `clients.py` in a cluster: they connect again by themselves, some at other nodes, and note when and where
each thing happened."""

import collections
import contextlib
import math
import selectors
import time
from concurrent.futures import ThreadPoolExecutor

from harness.sessions import unavailable
from harness.traffic.clients import Client, Publisher, Subscriber, key_of
from harness.wire import DISCONNECT, SUBACK, connect, persistent, subscribe, will_of

TICK_SECONDS = 0.01
# between a connection that ended and the next
RETRY_SECONDS = 0.2
# a client that roams tries the next node when it has waited so long for CONNACK, or heard nothing behind it
CONNACK_SECONDS, SILENCE_SECONDS = 10, 4

# `connection` counts the client's CONNACKs
Moment = collections.namedtuple("Moment", "at place connection")


class Crowd(contextlib.AbstractContextManager):
    """One loop for all clients. They act only within `serve` and `during`. `login` are further settings of each CONNECT."""

    def __init__(self, cluster, random, login=None):
        self.cluster, self.random, self.login = cluster, random, login or {}
        self.selector = selectors.DefaultSelector()
        self.clients = []
        # clients leave connections that work, or are silent
        self.is_restless = False
        # socket -> (name, place), of connections that were left open for another: the cluster has to close them
        self.abandoned = {}
        self.began = self.tick_at = time.monotonic()

    def __exit__(self, *_):
        for key in list(self.selector.get_map().values()):
            key.fileobj.close()
        self.selector.close()

    def serve(self, seconds, until=lambda: False, every=TICK_SECONDS):
        """For so long at most; answers whether `until`, which is asked `every` so many seconds, came true."""
        end, ask_at = time.monotonic() + seconds, 0
        while (now := time.monotonic()) < end:
            if now >= ask_at:
                if until():
                    return True
                ask_at = time.monotonic() + every
            if now >= self.tick_at:
                self.tick_at = now + TICK_SECONDS
                for client in self.clients:
                    client.tick(now)
            for key, _ in self.selector.select(self.tick_at - time.monotonic()):
                if key.data is None:
                    self.drain(key.fileobj)
                else:
                    key.data.read()
        return False

    def serve_out(self, patience, until):
        """Until that is true, or nobody has got a new message for so many seconds."""

        def progress():
            return sum(len(each.arrivals) for each in self.clients if isinstance(each, Receiver))

        seen, end = progress(), time.monotonic() + patience
        while not until():
            if progress() > seen:
                seen, end = progress(), time.monotonic() + patience
            elif time.monotonic() > end:
                return False
            self.serve(0.2)
        return True

    def during(self, work):
        """Serves while another thread does something that blocks."""
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(work)
            self.serve(math.inf, future.done)
        return future.result()

    def abandon(self, client):
        self.selector.modify(client.socket, selectors.EVENT_READ, None)
        self.abandoned[client.socket] = (client.name, client.place)
        client.socket = None

    def drain(self, socket):
        with contextlib.suppress(ConnectionError):
            if socket.recv(1 << 16):
                return
        self.close_abandoned(socket)

    def close_abandoned(self, socket):
        self.selector.unregister(socket)
        del self.abandoned[socket]
        socket.close()


class Visitor(Client):
    """A client of a crowd, at the node of `place`. One that `roams` goes to another when that one fails it; with `stay` also
    after about so many seconds."""

    def __init__(self, crowd, place, *arguments, clean=False, roams=False, stay=math.inf):
        super().__init__(*arguments)
        self.crowd, self.place, self.is_clean, self.stay = crowd, place, clean, stay
        self.roams = roams or stay < math.inf
        self.connections = 0
        self.unsent = []
        # when it connects next, and when it moves on
        self.opens_at, self.leaves_at = 0, math.inf
        # when it last sent CONNECT, was let in, and read something
        self.asked_at = self.admitted_at = self.heard_at = 0
        # (when, place, what)
        self.diary = []
        crowd.clients.append(self)

    @property
    def is_ready(self):
        return self.is_live

    @property
    def is_connecting(self):
        return self.socket is not None and not self.is_live

    def moment(self):
        return Moment(time.monotonic(), self.place, self.connections)

    def remember(self, what):
        self.diary.append((time.monotonic(), self.place, what))

    def greeting(self, **settings):
        session = {} if self.is_clean else persistent(self.version, 86_400)
        return connect(self.version, self.name, keep_alive=0, **self.crowd.login | session | settings)

    def send(self, *packets):
        self.unsent += packets

    def flush(self):
        if self.unsent:
            super().send(*self.unsent)
            self.unsent.clear()

    def tick(self, now):
        if self.socket is None:
            if now >= self.opens_at:
                self.visit()
        elif self.roams and not self.is_live:
            if now > self.asked_at + CONNACK_SECONDS:
                self.retry("no CONNACK")
        elif self.roams and self.crowd.is_restless and now > min(self.leaves_at, self.heard_at + SILENCE_SECONDS):
            if self.is_clean or self.crowd.random.random() < 0.5:
                self.crowd.abandon(self)
            self.retry("moves on")
        self.flush()

    def visit(self):
        cluster = self.crowd.cluster
        node = cluster.nodes[self.place]
        # the port of a node that has ended may be anybody's
        if node.is_running:
            with cluster.inside(self.place), contextlib.suppress(OSError):
                self.open(node)
        if self.socket is None:
            self.retry()
        else:
            self.asked_at = time.monotonic()
            self.crowd.selector.register(self.socket, selectors.EVENT_READ, self)

    def go_away(self):
        """Without DISCONNECT, until `come_to`."""
        if self.socket is not None:
            self.crowd.selector.unregister(self.socket)
        self.close()
        self.unsent.clear()
        self.opens_at = math.inf

    def come_to(self, place, after=0):
        self.go_away()
        self.place, self.opens_at = place, time.monotonic() + after

    def retry(self, why=None):
        if why:
            self.remember(why)
        others = [place for place in self.crowd.cluster.places if place != self.place]
        self.come_to(self.crowd.random.choice(others) if self.roams else self.place, RETRY_SECONDS)

    def read(self):
        self.heard_at = time.monotonic()
        if self.readable():
            self.flush()
        else:
            self.retry("closed" if self.is_live else None)

    def answered(self, connack):
        if connack.reason:
            # 0x8B: the node is about to stop; 0x8E, 0x9C, 0x9D: another connection, or another node, comes first
            assert connack.reason in (unavailable(self.version), 0x8B, 0x8E, 0x9C, 0x9D), f"{self.name}: {connack}"
            return
        self.connections += 1
        self.admitted_at = time.monotonic()
        self.leaves_at = self.admitted_at + self.stay * self.crowd.random.uniform(0.5, 1.5)
        self.remember("resumed" if connack.resumed else "new session")
        super().answered(connack)
        self.had_session = not self.is_clean

    def handle(self, found):
        if found.kind == DISCONNECT:
            self.remember(f"DISCONNECT {found.reason:#x}")
        else:
            super().handle(found)


class Sender(Visitor, Publisher):
    """Publishes `rate` messages per second, QoS 1 and 2 in turn, and `credit` more at once."""

    window, ids = 400, 500

    def __init__(self, *arguments, **habits):
        super().__init__(*arguments, **habits)
        self.rate = self.credit = 0
        self.ticked_at = time.monotonic()
        # (its name, QoS, number) -> the moment when it was first sent
        self.sent = {}

    @property
    def topics(self):
        return f"numbered/{self.name}/+"

    def topic_of(self, qos, number):
        return f"numbered/{self.name}/{qos}"

    @property
    def is_done(self):
        return not self.pending and not self.has_more()

    def has_more(self):
        return self.credit >= 1

    def may_have_been_refused(self, _key):
        """Whether it has sent this message again after a refusal that it could not tell from a lost connection."""
        return False

    def may_be_overtaken(self, key, _arrived_at):
        """Whether this message was sent again, so that later ones may have arrived before it."""
        return key in self.repeated

    def tick(self, now):
        # it does not make up for a time in which it could not send
        if not self.has_more():
            self.credit += self.rate * (now - self.ticked_at)
        self.ticked_at = now
        self.fill()
        super().tick(now)

    def message(self, pid, qos, number, dup=False):
        if not dup:
            self.credit -= 1
            self.sent[self.name, qos, number] = self.moment()
        return super().message(pid, qos, number, dup)

    def opened(self, resumed):
        # [MQTT5-3.2.2-5]
        if not resumed:
            self.pending.clear()
        super().opened(resumed)


class Receiver(Visitor, Subscriber):
    """Subscribes to what one sender publishes, or all of them with one QoS."""

    def __init__(self, crowd, place, name, version, topic_filter, **habits):
        super().__init__(crowd, place, name, version, topic_filter, **habits)
        # (publisher, QoS, number) -> the moments when it came, in the order of the first ones
        self.arrivals = {}
        # [from, to]: times without a subscription, since its session had to start fresh
        self.gaps = []

    @property
    def is_ready(self):
        return self.is_live and self.is_subscribed

    def wants(self, key):
        return self.topic_filter.endswith((f"/{key[0]}/+", f"/+/{key[1]}"))

    def opened(self, resumed):
        if self.is_subscribed and not resumed:
            self.is_subscribed = False
            self.gaps.append([self.asked_at, math.inf])
        super().opened(resumed)

    def handle(self, found):
        if found.kind == SUBACK:
            assert found.codes == [2], f"{self.name}: {found}"
            if self.gaps:
                self.gaps[-1][1] = time.monotonic()
        super().handle(found)

    def note(self, found):
        self.arrivals.setdefault(key_of(found), []).append(self.moment())


class Mortal(Visitor):
    """Has one connection, with a will of QoS 2 that every node knows of behind its SUBACK."""

    is_ready = False

    @property
    def will(self):
        return self.name, 2, 1

    def greeting(self):
        return super().greeting(will=will_of(self.version, f"wills/{self.name}", f"{self.name} 2 1".encode()), will_qos=2)

    def opened(self, resumed):
        self.send(subscribe(self.version, 1, (f"nothing/{self.name}", 0)))

    def handle(self, found):
        self.is_ready |= found.kind == SUBACK

    def retry(self, why=None):
        super().retry(why)
        if self.connections:
            self.go_away()
