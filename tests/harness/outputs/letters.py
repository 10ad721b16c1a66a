# SPDX-License-Identifier: Apache-2.0
"""A webhook whose receiver is up, and fails for some clients: their events become dead letters, or wait apart."""

import json

from harness.outputs.kinds import Webhook, key_in
from harness.problems import LETTERS, letters

ROOT = "picky"
# The receiver's answer, by the beginning of a client's id.
STATUSES = {"rejected": 422, "waiting": 500}


class Picky(Webhook):
    def __init__(self):
        super().__init__("picky", f"{ROOT}/#")
        self.keys["batch"] = 1
        self.rejected, self.waiting = [], []
        self.receiver.answer = lambda request: STATUSES.get(request.events[0]["clientid"].rstrip("0123456789"), 200)
        self.receiver.open()

    def set_aside(self, site, places):
        """Gives each of these nodes two dead letters and three waiting events."""
        for place in places:
            self.rejected += site.publish(2, place, name=f"rejected{place + 1}", root=ROOT)
            self.waiting += site.publish(3, place, name=f"waiting{place + 1}", root=ROOT)

        def is_set_aside():
            # A failure counts as one client's only while the events of others arrive.
            for place in places:
                site.publish(1, place, name=f"good{place + 1}", root=ROOT, size=0)
            waiting = sum(of["waiting_clients"] for of in site.api().get("/api/v1/webhooks"))
            return (sorted(self.letters(site)), waiting) == (sorted(self.rejected), len(places))

        site.until(is_set_aside, "the letters and the waiting clients are set aside")

    def letters(self, site):
        admin = site.api()
        found = [letter for of in admin.get(LETTERS) for letter in letters(admin, of["source"], node=of["node"])]
        return [key_in(json.loads(letter["bytes"])["payload"]) for letter in found]

    def open(self, _site):
        self.receiver.answer = lambda _request: 200

    def verify(self, site):
        """The waiting events arrive, and the letters do when they are sent again. Each event has had one id."""
        site.until(lambda: set(self.letters(site)) == set(self.rejected), "the letters are listed")
        self.verify_order([key for key in self.await_keys(self.waiting) if key not in self.rejected])
        # A crash repeats events that have become letters. The receiver now takes those, and so they overtake earlier letters.
        site.until(lambda: site.total(self, "count") == 0, "the queue is empty")
        before = len(self.received())
        for of in site.api().get(LETTERS):
            assert site.api().post(f"{LETTERS}/resend", source=of["source"], node=of["node"])["failed"] == 0
        resent = self.received()[before:]
        assert set(resent) == set(self.rejected)
        self.verify_order(resent)
        assert self.letters(site) == []
        self.verify_ids()
