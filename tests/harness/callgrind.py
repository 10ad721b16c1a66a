# SPDX-License-Identifier: Apache-2.0
"""The words that run a broker under callgrind, in the process that was started."""

import os

# From Linux 6.4 on, rustix finds the vDSO through prctl(PR_GET_AUXV), and valgrind has unmapped it there. If prctl fails,
# rustix reads /proc/self/auxv, which valgrind corrects.
WITHOUT_PRCTL = ["strace", "-D", "-f", "--seccomp-bpf", "-o", os.devnull, "--trace=prctl", "--inject=prctl:error=EINVAL"]
CALLGRIND = [*WITHOUT_PRCTL, "valgrind", "-q", "--tool=callgrind"]
