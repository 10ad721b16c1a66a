# SPDX-License-Identifier: Apache-2.0
"""What the suites share: a broker process, paho-mqtt driven by one loop, and raw sockets."""

import collections
import os
import time
import uuid

# How long any awaited fact may take before the test fails (seconds).
DEADLINE = float(os.environ.get("CORQTT_TEST_DEADLINE", "25"))
# The same for messages of megabytes: clients take their time for these.
LARGE_DEADLINE = DEADLINE * 5

V31, V311, V5 = 3, 4, 5
VERSIONS = (V31, V311, V5)
VERSION_NAMES = {V31: "3.1", V311: "3.1.1", V5: "5.0"}
NAMES_GIVEN = collections.Counter()


class Deadline:
    """A point in monotonic time; asking for what is left of it after it passed is a failure."""

    def __init__(self, what, seconds=None):
        self.what = what
        self.seconds = DEADLINE if seconds is None else seconds
        self.end = time.monotonic() + self.seconds

    def left(self):
        left = self.end - time.monotonic()
        if left <= 0:
            raise AssertionError(f"not within {self.seconds:g} s: {self.what}")
        return left

    def pause(self):
        """Between two looks at a fact that nothing announces: leaves the CPU to those who are to bring it about."""
        time.sleep(min(self.left(), 0.02))


def unique(prefix=""):
    """A name that no other test uses, short enough for a client id of MQTT 3.1 (23 characters)."""
    if os.environ.get("CORQTT_TEST_SAME_NAMES"):
        # several runs of a suite then use the same names
        test = os.environ.get("PYTEST_CURRENT_TEST", "")
        NAMES_GIVEN[test] += 1
        return prefix + uuid.uuid5(uuid.NAMESPACE_OID, f"{test} {NAMES_GIVEN[test]}").hex[:16]
    return prefix + uuid.uuid4().hex[:16]
