# SPDX-License-Identifier: Apache-2.0
"""Three tenants with quotas, whose clients have the same ids and topics. Each gets its own messages, and one reaches its quotas."""

from durability.soak.clients import Sink, Source
from durability.soak.features import Feature
from durability.soak.testbed import LOGIN
from harness import V5
from harness.wire import connect, persistent

NAMES, RATE = ("acme", "bolt", "full"), 4
AWAY_SECONDS, BACK_SECONDS = (1, 30), (5, 30)
# far above the load, so that the nodes share them out but never refuse
QUOTAS = {"connections": 50, "sessions": 50, "subscriptions": 50, "queued_bytes": 1 << 30, "messages_per_second": 5000}
# some seconds of the load fill the queue, and a backlog of the publisher meets the rate
TIGHT = {"connections": 3, "sessions": 3, "subscriptions": 3, "queued_bytes": 2000, "messages_per_second": 4 * RATE}


class InTenant:
    """Its name is TENANT-ID. Outside the tenants, another feature has the same ids."""

    def greeting(self):
        tenant, client_id = self.name.split("-", 1)
        return connect(self.version, client_id, keep_alive=0, **LOGIN | {"username": tenant} | persistent(self.version, 86_400))


class TenantSource(InTenant, Source):
    def topic_of(self, qos, _number):
        return f"archive/pub-archive/{qos}"

    def may_have_been_refused(self, key):
        return (self.name.startswith("full-") and key in self.repeated) or super().may_have_been_refused(key)

    def _may_be_refused(self):
        return self.name.startswith("full-") or super()._may_be_refused()


class TenantSink(InTenant, Sink):
    pass


class Tenants(Feature):
    def begin(self):
        soak, self._pairs, self._leaves_at, self._warm_up = self.soak, [], {}, None
        for name, place in zip(NAMES, soak.testbed.places, strict=False):
            self._create(name)
            source = TenantSource(soak, place, "", f"{name}-pub-archive", RATE, version=V5, stay=10)
            self._pairs.append((source, sink := TenantSink(soak, place, f"{name}-archive", "#", [source], roams=True)))
            soak.audiences.append([sink])

    def _create(self, name):
        user = {"username": name, "password": LOGIN["password"].decode(), "allow": True, "tenant": name}
        for path, method, body in [
            (f"/api/v1/tenants/{name}", "PUT", {"quotas": TIGHT if name == "full" else QUOTAS}),
            ("/api/v1/auth/users", "POST", user),
            (f"/api/v1/auth/users/{name}/acl", "POST", {"topic": "#", "access": 3}),
        ]:
            answer = self.soak.testbed.members[0].ask(path, method, body=body)
            assert answer[0] == 200, f"{method} {path} is answered with {answer}"

    def _acknowledged(self):
        return sum(len(source.acknowledged) for source, _ in self._pairs)

    def tick(self, now):
        soak = self.soak
        if self._warm_up is None:
            self._warm_up = self._acknowledged()
        for _, sink in self._pairs:
            if sink.is_ready and now >= self._leaves_at.get(sink, 0):
                away = soak.random.uniform(*AWAY_SECONDS)
                sink.come_to(soak.random.choice(soak.testbed.places), after=away)
                self._leaves_at[sink] = now + away + soak.random.uniform(*BACK_SECONDS)

    def end(self):
        for _, sink in self._pairs:
            sink.opens_at = 0

    def check(self):
        if (count := self._acknowledged()) == self._warm_up:
            self.soak.find("the tenants have sent nothing since the faults began")
        refused = sum(source.refused for source, _ in self._pairs if source.name.startswith("full-"))
        if not refused and self.soak.plan.seconds >= 300:
            self.soak.find("no tenant has reached its quota")
        return f"{count} messages in tenants, {refused} refused at a quota"
