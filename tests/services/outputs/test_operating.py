# SPDX-License-Identifier: Apache-2.0
"""What `status`, `ctl outputs` and the metrics tell an operator of outputs."""

import re
import time

import pytest

from harness.outputs.cases import LITTLE_ROOM, QUEUED_BYTES, each
from harness.outputs.letters import Picky

LIMIT = QUEUED_BYTES // 2


def await_line(site, beginning):
    return site.until(lambda: site.says(beginning), f"status says that {beginning}")


@each()
def test_an_output_is_reported_as_it_fills_is_full_and_drains(new_site, output, size):
    site = new_site(size, output, blocks=LITTLE_ROOM)
    site.publish(10)
    site.until(lambda: site.total(output, "count") >= 10, "the messages are counted")
    rows = site.ctl().json("outputs", output.name)
    assert [(of["state"], of["limit_bytes"], of["queue_full"], of["stored"]) for of in rows] == [
        ("open", LIMIT, "reject", True)
    ] * size
    assert not site.says(f"the output {output.name}")

    # a group's backlog is spread over the nodes
    site.until(lambda: site.publish(10) and max(of["bytes"] for of in site.queues(output)) >= 0.6 * LIMIT, "one node has 60 %")
    line = await_line(site, f"the output {output.name} is filling")
    assert 60 <= int(re.search(r"it has (\d+) % of its limit", line)[1]) < 80
    assert "at the limit QoS 1 and 2 messages for it are refused" in line
    assert "raise mqtt.limits.queued-bytes" in line

    site.fill()
    await_line(site, f"the output {output.name} is full, so QoS 1 and 2 messages for it are refused")
    if not output.is_local:
        site.until(lambda: {of["state"] for of in site.queues(output)} == {"full"}, "each node that refuses says so")
    assert site.ctl().run("status", status=None).returncode != 0
    assert any(row[0] == output.name and "full" in row for row in site.ctl().table("outputs"))
    holder = site.nodes[site.holder(output)]
    # a group's queues on several nodes can be equally long, and differ by a few bytes
    assert max(output.metric(node, "bytes") for node in site.nodes) == max(of["bytes"] for of in site.queues(output)) >= LIMIT
    assert output.metric(holder, "limit_bytes") == LIMIT
    assert output.metric(site.nodes[0], "refused_total") == len(site.refused)

    output.open(site)
    output.verify(site)
    site.until(lambda: site.total(output, "count") == 0, "the queue is empty")
    site.until(lambda: {of["state"] for of in site.queues(output)} == {"open"}, "all nodes know of the room")
    site.until(lambda: not site.says(f"the output {output.name}"), "status no longer names the output")


@pytest.mark.full
def test_status_warns_long_before_with_the_time_that_is_left(new_site, new_output):
    limit, rate = 8 << 20, 5
    site = new_site(1, output := new_output("webhook"), blocks={"mqtt": {"limits": {"queued-bytes": 2 * limit}}})
    began = time.monotonic()

    def publish_steadily():
        site.publish(int((time.monotonic() - began) * rate) - len(site.acknowledged))
        time.sleep(0.5)
        return site.says(f"the output {output.name} is filling")

    line = site.until(publish_steadily, "status warns")
    (row,) = site.queues(output)
    assert row["bytes"] < limit / 4
    left = (limit - row["bytes"]) / (row["bytes"] / (time.monotonic() - began))
    assert row["seconds_left"] == pytest.approx(left, rel=0.3)
    assert 60 * int(re.search(r"with about (\d+) min left", line)[1]) == pytest.approx(left, rel=0.3)


def test_a_large_dead_letter_can_be_read_whole(new_site, stack):
    site = new_site(1, stack.enter_context(Picky()))
    site.publish(name="rejected", root="picky", size=22 << 10)

    def read(**selection):
        return site.api().get("/api/v1/dead-letters/messages", source="webhook/picky", **selection)["items"]

    (listed,) = site.until(lambda: site.publish(name="good", root="picky", size=0) and read(), "the event is a dead letter")
    (whole,) = read(id=listed["id"])
    assert (len(listed["payload"]), len(whole["payload"])) == (16 << 10, listed["payload_bytes"])
