# SPDX-License-Identifier: Apache-2.0
"""The stages of `scripts/test.sh --gate`, which a release must pass beside CI's tier.

Each broker under test is the `dist` binary that scripts/package.sh has built and packaged.
"""

import stages
import tools
from job import Job, Load
from suites import Variant, pytest

DIST = Variant(build="dist")
WITH_DEFAULT_STORE = Variant(store="fjall", build="dist")
# These tests need crash points or small pages, which no package has.
DOUBLES = ["doubles"]

GATE: dict[str, list[Job]] = {
    "behaviour": [pytest("behaviour", WITH_DEFAULT_STORE, needs=[tools.IPROUTE], without=DOUBLES)],
    "wire": [pytest("wire", WITH_DEFAULT_STORE, without=DOUBLES)],
    "transports": [pytest("transports", DIST, needs=[tools.NGINX], without=DOUBLES)],
    "stores": [pytest("stores", DIST, needs=[tools.REDIS], without=DOUBLES)],
    "cluster": list(stages.cluster_pass(DIST, without=["full", *DOUBLES])),
    "compatibility": [
        pytest("compatibility", DIST, needs=stages.COMPATIBILITY_NEEDS, load=Load.EXCLUSIVE, without=DOUBLES, workers=3)
    ],
    "upgrade": [stages.rolling_upgrade(DIST)],
    "package": [stages.package_tests()],
    "soak": [stages.long_soak("soak-dist", DIST, seed=1, store="fjall", nodes=3)],
}
