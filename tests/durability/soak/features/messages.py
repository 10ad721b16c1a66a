# SPDX-License-Identifier: Apache-2.0
"""QoS 1 and 2 between clients that stay at their node, flee from a failed one, or move all the time; and shared groups."""

from durability.soak.clients import Sink, Source
from durability.soak.features import Feature

RATE = 10


class Messages(Feature):
    def begin(self):
        soak, places = self.soak, self.soak.testbed.places
        sources = [Source(soak, place, "numbered", f"pub{place + 1}", RATE) for place in places[:3]]
        sources.append(Source(soak, places[-1], "numbered", "pub-clean", RATE, clean=True, roams=True))
        sources.append(Source(soak, places[-2], "numbered", "pub-hops", RATE, stay=4))
        sinks = [Sink(soak, place, f"sub{place + 1}", "numbered/#", sources) for place in places]
        sinks.append(Sink(soak, places[0], "sub-flees", "numbered/#", sources, roams=True))
        sinks.append(Sink(soak, places[1], "sub-hops", "numbered/#", sources, stay=3))
        sinks.append(Sink(soak, places[2], "sub-clean", sources[0].topics, sources[:1], clean=True, stay=10))
        soak.audiences += [[each] for each in sinks]
        for qos in (1, 2):
            shared = f"$share/group/numbered/+/{qos}"
            group = [Sink(soak, at, f"member{qos}-{at + 1}", shared, sources, qos=[qos], roams=True) for at in places[:3]]
            soak.audiences.append(group)
