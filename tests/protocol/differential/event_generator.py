# SPDX-License-Identifier: Apache-2.0
"""Draws a scenario with one operator's event. The ordinary clients are joined by applications with fixed roles."""

import dataclasses

from harness import V5, V31, V311
from protocol.differential.generator import KB, Generator
from protocol.differential.scenario import (
    BALANCER,
    FAR,
    Checkpoint,
    Connect,
    Crash,
    Drain,
    Drop,
    Filter,
    Leave,
    Messages,
    Publish,
    Recovery,
    Request,
    Restart,
    Step,
    Subscribe,
)
from protocol.differential.sessions import Sessions

NODES = range(3)
# The default of `will-row-max`, in bytes. No will of a scenario comes near it.
WILL_ROW_MAX = 16 << 10
CALLERS = ("caller1", "caller2")


@dataclasses.dataclass
class Application:
    name: str
    version: int
    qos: int
    is_persistent: bool
    # "fixed", "changing" or "empty"
    id_kind: str = "fixed"
    subscription: str = None
    # It has a retained will (offline) on this topic, and retains a message (online) there at each CONNECT.
    presence: str = None


class EventGenerator(Generator):
    """`sessions` has the ordinary clients, so that their moves leave the applications alone."""

    def __init__(self, seed):
        super().__init__(seed)
        self.lapses_left = 0
        self.application_sessions = Sessions()
        self.everything, self.requests = f"{self.root}/#", f"{self.root}/requests"
        self.sensors = [f"sensor{n}" for n in range(1, self.random.randint(4, 6))]
        applications = [
            Application("archive", self.version(), self.pick(1, 2, 2), True, subscription=self.everything),
            self.application("dashboard", subscription=f"{self.root}/status/#"),
            self.application("service", subscription=self.requests),
            *map(self.application, CALLERS),
            *map(self.sensor, self.sensors),
        ]
        self.applications = {each.name: each for each in applications}

    def scenario(self):
        for application in self.applications.values():
            self.start(application)
        for device in self.devices.values():
            self.connect(device)
        for _ in range(self.random.randint(2, 6)):
            self.subscribe()
        self.moves()
        self.checkpoint()
        (self.rolling_restart, self.crash, self.drain)[self.seed % 3]()
        self.checkpoint()
        self.moves()
        self.finish()
        return self.steps

    def moves(self):
        moves = {self.publish: 5, self.subscribe: 3, self.unsubscribe: 1, self.leave: 2, self.connect: 3, self.publish_once: 1}
        moves |= {self.call: 2, self.reconnect: 3}
        for move in self.random.choices(list(moves), list(moves.values()), k=self.random.randint(6, 14)):
            (move if self.sessions.online() else self.connect)()

    def finish(self):
        """Each session fetches its queue, and each sensor shows that it still has its will."""
        for session in list(self.sessions.values()):
            if not session.online:
                self.add(dataclasses.replace(session.connect, clean=False, will=None, will_delay=0, node=self.pick(*NODES)))
        for name in self.sensors:
            if name in self.online() and self.chance(0.5):
                self.play(Leave(name, None), retained=self.applications[name].presence)
        self.checkpoint()

    def play(self, *actions, **notes):
        for action in actions:
            (self.sessions if action.client in self.devices else self.application_sessions).apply(action)
        self.steps.append(Step(*actions, **notes))

    def all_sessions(self):
        return self.sessions | self.application_sessions

    def online(self):
        return {name: session for name, session in self.all_sessions().items() if session.online}

    # applications

    def device(self, name):
        return dataclasses.replace(super().device(name), presence=None)

    def version(self):
        return self.pick(V31, V311, V311, V5, V5, V5)

    def application(self, name, **settings):
        return Application(name, self.version(), self.pick(0, 1, 1, 2), self.chance(0.6), **settings)

    def sensor(self, name):
        presence = f"{self.root}/status/{self.pick(name, name, 'shared')}"
        sensor = self.application(name, id_kind=self.pick("fixed", "changing", "empty"), presence=presence)
        if sensor.id_kind == "empty" and sensor.version == V31:
            sensor.version = V311
        # In MQTT 3, an empty id needs a clean session.
        if sensor.id_kind != "fixed":
            sensor.is_persistent = sensor.version == V5 and self.chance(0.3)
        return sensor

    def greeting(self, application, node):
        """CONNECT, and what the application sends right behind it."""
        name, qos, presence = application.name, application.qos, application.presence
        client_id = {"fixed": name, "changing": f"{name}-{next(self.numbers)}", "empty": ""}[application.id_kind]
        settings = {"clean": not application.is_persistent or application.id_kind != "fixed"}
        if application.is_persistent and application.version == V5:
            settings["properties"] = {"session_expiry": FAR}
        if presence:
            settings["will"] = Messages(next(self.numbers), (presence,), qos=qos, retain=True)
        actions = [Connect(name, client_id, application.version, node, **settings)]
        if application.subscription and name not in self.application_sessions:
            actions.append(Subscribe(name, (Filter(application.subscription, qos),)))
        if presence:
            actions.append(Publish(name, Messages(next(self.numbers), (presence,), qos=qos, retain=True)))
        return actions

    def start(self, application):
        self.play(*self.greeting(application, self.pick(*NODES)), retained=application.presence)

    def reconnect(self):
        application = self.applications[self.pick(*self.sensors, *CALLERS)]
        if application.name in self.online():
            self.play(Leave(application.name, self.pick(None, None, 0)), retained=application.presence)
        if application.presence:
            self.start(application)
        else:
            self.play(*self.greeting(application, self.pick(*NODES)), *self.requests_of(application))

    def call(self):
        self.play(*self.requests_of(self.applications[self.pick(*CALLERS)]))

    def requests_of(self, caller):
        """Each request follows the SUBSCRIBE for its reply topic at once, as with MQTT.js."""
        actions, qos = [], self.applications["service"].qos
        for _ in range(self.pick(1, 1, 3)):
            topic = f"{self.root}/replies/{next(self.numbers)}"
            properties = {"response_topic": topic, "correlation_data": b"id"} if caller.version == V5 else {}
            request = Messages(next(self.numbers), (self.requests,), qos=caller.qos, properties=properties)
            reply = Publish("service", Messages(next(self.numbers), (topic,), qos=qos))
            actions += [Subscribe(caller.name, (Filter(topic, caller.qos),)), Request(caller.name, request, reply=reply)]
        return actions

    # events

    def checkpoint(self):
        wills = [each.connect.will if each.online else each.delayed_will for each in self.all_sessions().values()]
        self.play(operator=Checkpoint(sum(will.size <= WILL_ROW_MAX for will in wills if will)))

    def busy_node(self):
        return self.application_sessions[self.pick(*self.sensors)].connect.node

    def rolling_restart(self):
        for node in self.random.sample(NODES, len(NODES)):
            self.outage(Restart(node))

    def crash(self):
        self.outage(Crash(self.busy_node(), self.random.randint(10, 150) / 10))

    def drain(self):
        self.outage(Drain(self.busy_node()))

    def outage(self, event):
        """The node's clients are dropped. Most return during the event, some after it, and some sensors not at all."""
        online = self.online()
        dropped = [name for name, session in online.items() if session.connect.node == event.node]
        staying = [name for name in online if name not in dropped]
        is_drain = isinstance(event, Drain)
        visitors = [Connect(f"visitor{n}", f"visitor{n}", self.version(), BALANCER) for n in NODES if is_drain and self.chance(0.6)]
        # A client that subscribes to something returns, so that what it misses is compared.
        returning = [name for name in dropped if online[name].filters or name in CALLERS or self.chance(0.75)]
        returning += [name for name, session in self.sessions.items() if not session.online and self.chance(0.5)]
        early = [name for name in returning if self.chance(0.8)]
        self.play(*map(Drop, dropped), *visitors, *self.traffic(staying, 0.3), operator=event)

        others = [BALANCER] if is_drain else [node for node in NODES if node != event.node]
        actions = [action for name in early for action in self.comeback(name, self.pick(*others), online)]
        for name in CALLERS:
            if name in early + staying and "service" in staying and self.chance(0.5):
                actions += self.requests_of(self.applications[name])
        self.play(*actions, *self.traffic(staying, 0.7), pause=self.pick(0, 0.1, 1, 1, 3))
        self.play(operator=Recovery())
        nodes = others if is_drain else NODES
        if late := [name for name in returning if name not in early]:
            self.play(*(action for name in late for action in self.comeback(name, self.pick(*nodes), online)))

    def comeback(self, name, node, before):
        """An ordinary client resumes its session if it has one. Otherwise it subscribes again."""
        if name in self.applications:
            return self.greeting(self.applications[name], node)
        is_kept = name in self.sessions
        session = self.sessions[name] if is_kept else before[name]
        connect = dataclasses.replace(session.connect, node=node, clean=not is_kept)
        if connect.will:
            connect = dataclasses.replace(connect, will=self.will(connect.version))
        return [connect, *(Subscribe(name, (each,), identifier) for each, identifier in session.filters.values() if not is_kept)]

    def traffic(self, publishers, share):
        if not publishers or not self.chance(share):
            return []
        qos, count, size = self.pick(0, 1, 1, 2, 2), self.pick(1, 5, 40), self.pick(16, 400, 3 * KB)
        messages = Messages(next(self.numbers), (self.pick(*self.topics),), count, size, qos, bool(qos) and self.chance(0.3))
        return [Publish(self.pick(*publishers), messages)]
