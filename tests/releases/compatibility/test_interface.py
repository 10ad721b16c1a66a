# SPDX-License-Identifier: Apache-2.0
"""A program written against a release keeps working: flags, exit codes, HTTP answers and metrics only gain."""

import pytest

from harness.releases.archives import RELEASES
from releases.compatibility.interface import PARTS, describe, lost, shape

# The changelog of 0.7.0 lists these keys. Their defaults depend on other things, and are shown as null.
EMPTY_DEFAULTS = (
    *("auth.way", "log.format", "mqtt.tcp", "mqtt.ws", "redis.options.addr"),
    *("mqtt.limits.out-buffer", "mqtt.limits.queue-bytes", "mqtt.limits.queue-messages"),
    *("mqtt.limits.queue-full", "events.webhooks[].buffer.disk-bytes"),
    *("mqtt.options.capabilities.maximum-client-writes-pending", "mqtt.options.capabilities.maximum-packet-size"),
)


def as_of_0_7_0(line):
    field = line.rpartition(" is ")[0]
    is_empty = any(field.endswith((f" body.{key}", f".settings.{key}")) for key in EMPTY_DEFAULTS)
    return f"{field} is null" if is_empty else line


@pytest.mark.parametrize("part", PARTS)
def test_nothing_that_a_release_had_is_gone(part, tmp_path):
    lines = {line for release in RELEASES for line in (release / "interface.txt").read_text().splitlines()}
    released = sorted(line for line in lines if line.startswith(f"{part}: "))
    released = [as_of_0_7_0(line) for line in released]
    assert released
    assert lost(released, describe(part, tmp_path)) == []


@pytest.mark.parametrize(
    "current, expected",
    [
        ({"nodes": [{"port": 2, "added": True}], "path": "named now", "added": {}}, []),
        ({"nodes": [{"port": "2"}], "path": None}, ["body.nodes[].port is integer"]),
        ({"nodes": [{"port": None}], "path": None}, ["body.nodes[].port is integer"]),
        ({"nodes": [{"port": 2}]}, ["body.path is null"]),
    ],
)
def test_additions_pass_and_removals_or_other_types_fail(current, expected):
    released = shape("body", {"nodes": [{"port": 1}], "path": None})
    assert lost(released, set(shape("body", current))) == expected
