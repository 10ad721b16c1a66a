# SPDX-License-Identifier: Apache-2.0
"""A broker with sinks, as its operator and one publisher see it."""

import base64
import contextlib

import yaml

from harness import V5, V311, wire
from harness.backup import operator
from harness.login import bearer
from harness.waiting import until

LETTERS = "/api/v1/dead-letters"


def settings(*sinks, **more):
    return yaml.safe_dump({"sinks": list(sinks), **operator().settings, **more})


def flood(broker, messages, topic="plant/a", qos=1):
    """Publishes payloads in large windows, and returns when the broker has taken them all."""
    with contextlib.closing(wire.opened(broker, V311, keep_alive=0)[0]) as client:
        for at in range(0, len(messages), 1000):
            part = list(enumerate(messages[at : at + 1000], 1))
            client.send(b"".join(wire.publish(V311, topic, payload, qos=qos, pid=pid if qos else None) for pid, payload in part))
            for _ in part * qos:
                client.expect(wire.PUBACK)
        client.expect_alive()


class SinkBroker:
    def __init__(self, broker):
        self.broker, self.api = broker, bearer(broker, operator().token)

    def publish(self, topic, payload, client_id="sensor", qos=1, to=None, **more):
        with contextlib.closing(wire.opened(to or self.broker, V5, client_id)[0]) as client:
            answer = client.publish(topic, payload.encode() if isinstance(payload, str) else payload, qos=qos, **more)
            client.expect_alive()
            return answer

    def report(self, name="readings"):
        return next(each for each in self.api.get("/api/v1/bridges") if each["name"] == name)

    def await_connected(self):
        return until(self.report, lambda report: report["state"] == "connected", "the sink is connected", 60)

    def await_problem(self, text):
        return until(self.report, lambda report: text in " ".join(report["problems"]), f"a problem with {text!r}")

    def drain(self):
        """Returns once the sink has written, or set aside, all that this node has accepted."""
        session = self.await_connected()["session"]

        def is_empty(answer):
            return answer.status == 200 and answer.json["client"]["queue"] + answer.json["client"]["inflight_count"] == 0

        until(lambda: self.api.request("GET", "/api/v1/client", id=session), is_empty, "the queue is empty", 60)

    def letters(self):
        return self.api.get(f"{LETTERS}/messages", source="sink/readings", page_size=1000)["items"]

    def await_reasons(self, expected):
        """`expected` has the payload and a part of the reason of each dead letter. A retry changes their order."""
        letters = until(self.letters, lambda found: len(found) == len(expected), "each dead letter is listed once")
        found = sorted((base64.b64decode(letter["payload_base64"]), letter["reason"]) for letter in letters)
        for (payload, reason), (whole, part) in zip(found, sorted(expected), strict=True):
            assert whole.startswith(payload) and part in reason

    def resend(self):
        return self.api.post(f"{LETTERS}/resend", source="sink/readings")

    def resend_all(self, **query):
        """Repeats the request as the manual says. Returns how many letters were sent, and how many have failed."""
        steps = [self.api.post(f"{LETTERS}/resend", **query)]
        while "resume" in steps[-1]:
            steps.append(self.api.post(f"{LETTERS}/resend", **query | {"resume": steps[-1]["resume"]}))
        return sum(step["sent"] for step in steps), sum(step["failed"] for step in steps)

    def reload(self, *sinks):
        mark, conf = self.broker.log_mark(), self.broker.conf
        conf.write_text(yaml.safe_dump(yaml.safe_load(conf.read_text()) | {"sinks": list(sinks)}))
        self.broker.reload()
        self.broker.await_line("limits and log level", since=mark)
