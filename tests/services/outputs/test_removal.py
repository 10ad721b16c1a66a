# SPDX-License-Identifier: Apache-2.0
"""An output that the settings lack takes nothing more, refuses nobody, and keeps its queue until it returns or is purged."""

from harness.http import part
from harness.outputs.cases import LITTLE_ROOM, each
from harness.outputs.site import OUTPUTS


def is_named(site, output):
    return site.says(f"the output {output.name} is no longer in the settings, and keeps its queue")


def remove(site, output, change):
    site.outputs.remove(output)
    change()
    site.until(lambda: {of["state"] for of in site.queues(output)} == {"removed"}, f"{output.name} is listed as removed")
    site.until(lambda: is_named(site, output), "status names the output")


def verify_removal_and_return(site, output, change):
    site.fill()
    remove(site, output, change)
    kept, count = list(site.acknowledged), site.total(output, "count")
    site.publish_everywhere(20)
    assert site.total(output, "count") == count >= len(kept)
    site.restart()
    site.until(lambda: is_named(site, output), "status still names the output")

    site.acknowledged = kept
    site.outputs.append(output)
    change()
    output.open(site)
    output.verify(site)
    site.until(lambda: not is_named(site, output), "status no longer names the output")


@each(["webhook"])
def test_a_webhook_that_a_reload_removes_delivers_its_queue_when_it_returns(new_site, output, size):
    site = new_site(size, output, blocks=LITTLE_ROOM)
    verify_removal_and_return(site, output, site.reload)


@each(["kafka"])
def test_kafka_delivers_its_queue_after_starts_without_it(new_site, output, size):
    site = new_site(size, output, blocks=LITTLE_ROOM)
    verify_removal_and_return(site, output, site.restart)


@each()
def test_a_purge_drops_the_queue_of_a_removed_output_for_good(new_site, output, size):
    site = new_site(size, output)
    site.publish_everywhere(10)
    assert site.api().request("DELETE", f"{OUTPUTS}/{part(output.name)}").status == 409
    remove(site, output, site.restart)
    site.ctl().run("outputs", output.name, "--purge", "--yes")
    site.until(lambda: not site.queues(output) and not is_named(site, output), "the output is gone")

    site.acknowledged = []
    site.outputs.append(output)
    site.restart()
    output.await_collecting(site)
    site.publish_everywhere(1)
    output.open(site)
    output.verify(site)
