# SPDX-License-Identifier: Apache-2.0
"""Plain MQTT, beside mosquitto. The figures are CPU times, since the load generator is slower than the brokers."""

from collections.abc import Iterator

from harness import V311
from harness.wire import SUBACK, UNSUBACK, subscribe, unsubscribe, will_of
from wide.loads import leave_sessions, publishes, receive_all, send_all, work_off
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, scenario

MESSAGES = 10_000


@scenario(20_000, "messages", mosquitto=True)
def stream(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    (reader := rig.client(broker, "reader", clean=False)).subscribe("plant/#", 1)
    publisher, messages = rig.client(broker), publishes(f"plant/{number % 100}" for number in range(count))
    seconds = cpu_seconds([broker], lambda: work_off(publisher, [reader], messages))
    yield Timing("CPU: a message of a gateway's stream to a persistent reader", seconds / count)


@scenario(1_000, "devices", mosquitto=True)
def devices(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    yield Timing("CPU: new persistent sessions subscribe", cpu_seconds([broker], lambda: leave_sessions([broker], count)))
    publisher, commands = rig.client(broker), publishes(["cmd/all"] * 10)
    yield Timing("CPU: ten commands to all, offline", cpu_seconds([broker], lambda: send_all(publisher, commands)))

    def fetch() -> None:
        for number in range(count):
            receive_all(device := rig.client(broker, f"device-{number}", clean=False), len(commands))
            device.close()

    yield Timing("CPU: each returns and takes its commands", cpu_seconds([broker], fetch))


@scenario(500, "devices", mosquitto=True)
def wills(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    (watcher := rig.client(broker)).subscribe("status/#", 1)
    wills = [will_of(V311, f"status/{number}", b"offline") for number in range(count)]
    clients = [rig.client(broker, will=will, will_qos=1, will_retain=True) for will in wills]

    def lose_all() -> None:
        for client in clients:
            client.reset()
        receive_all(watcher, count)

    yield Timing("CPU: devices vanish, with retained wills", cpu_seconds([broker], lose_all))


@scenario(900, "filters", mosquitto=True)
def filters(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    gateway, names = rig.client(broker), [f"plant/+/signal{number}/#" for number in range(count)]

    def ask(packets: list[bytes], answer: int) -> None:
        gateway.send(*packets)
        for _ in packets:
            gateway.expect(answer)

    packets = [subscribe(V311, at + 1, (name, 1)) for at, name in enumerate(names)]
    yield Timing("CPU: one client subscribes to the filters", cpu_seconds([broker], lambda: ask(packets, SUBACK)))
    publisher, messages = rig.client(broker), publishes(f"plant/{number}/other" for number in range(MESSAGES))
    yield Timing("CPU: 10,000 messages pass the filters", cpu_seconds([broker], lambda: send_all(publisher, messages)))
    packets = [unsubscribe(V311, at + 1, name) for at, name in enumerate(names)]
    yield Timing("CPU: that client unsubscribes", cpu_seconds([broker], lambda: ask(packets, UNSUBACK)))


@scenario(10_000, "messages", mosquitto=True)
def backlog(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    (reader := rig.client(broker, "reader", clean=False)).subscribe("plant/#", 1)
    reader.close()
    publisher, messages = rig.client(broker), publishes(f"plant/{number % 100}" for number in range(count))
    yield Timing("CPU: an offline queue fills", cpu_seconds([broker], lambda: send_all(publisher, messages)))
    yield Timing(
        "CPU: that queue drains", cpu_seconds([broker], lambda: receive_all(rig.client(broker, "reader", clean=False), count))
    )
