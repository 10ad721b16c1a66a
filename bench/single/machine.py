# SPDX-License-Identifier: Apache-2.0
"""What the machine does to a thread: `python -m single.machine SECONDS CPU` looks at the thread's CPU clock all the time.

Where a hypervisor takes a processor away the guest counts that as CPU time of whoever was running, so a loop that does
nothing has turns of many milliseconds too. It writes how many were above the limit, and the CPU time that it had (seconds).
"""

import os
import sys
import time

LIMIT_NS = 2_000_000


def look(seconds):
    long = 0
    begun = last = time.thread_time_ns()
    end = begun + int(seconds * 1e9)
    while last < end:
        now = time.thread_time_ns()
        if now - last > LIMIT_NS:
            long += 1
        last = now
    return long, (last - begun) / 1e9


if __name__ == "__main__":
    os.sched_setaffinity(0, {int(sys.argv[2])})
    print(*look(float(sys.argv[1])))
