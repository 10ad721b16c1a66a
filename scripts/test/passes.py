# SPDX-License-Identifier: Apache-2.0
"""The passes that the full tier adds to CI's for the five protocol suites.

With CI's passes, each pair of choices occurs that one suite can combine: suite, shards, driver, store and transport. The doubles
count as a store, because they replace it. tests/operations/docs/test_parts.py lists the choices, and names any missing pair.
"""

from suites import Variant

FULL_PASSES = {
    "behaviour": (
        Variant(2, "epoll", "fjall"),
        Variant(1, "glommio", "fjall", "tls"),
        Variant(4, "glommio", "fjall", "mtls"),
        Variant(4, "glommio", "redb", "ws"),
        Variant(1, "epoll", "fjall", "wss"),
        Variant(1, "glommio", transport="unix", build="doubles"),
        Variant(2, "glommio", transport="proxy1"),
        Variant(2, "epoll", "redb", "proxy2"),
        # QUIC is paired with nothing: only this suite can use it, through a slow client.
        Variant(transport="quic"),
    ),
    "wire": (
        Variant(2, "glommio", "redb", "tls"),
        Variant(4, "epoll", "redb", "mtls"),
        Variant(2, "epoll", "fjall", "ws"),
        Variant(4, "glommio", "redb", "wss"),
        Variant(4, "glommio", "redb", "unix"),
        Variant(2, "epoll", "fjall", "unix"),
        Variant(1, "epoll", "redb", "proxy1"),
        Variant(4, "epoll", "fjall", "proxy1"),
        Variant(2, "glommio", "fjall", "proxy2"),
        Variant(1, "epoll", transport="proxy2"),
    ),
    "mqttjs": (
        Variant(4, "epoll", build="doubles"),
        Variant(2, "epoll", transport="tls"),
        Variant(4, "glommio", transport="tls", build="doubles"),
        Variant(1, "epoll", transport="mtls"),
        Variant(2, "glommio", transport="ws", build="doubles"),
        Variant(1, "epoll", transport="wss"),
        Variant(2, "glommio", transport="wss", build="doubles"),
        Variant(1, "glommio", transport="unix"),
        Variant(4, "epoll", transport="proxy1", build="doubles"),
        Variant(4, "glommio", transport="proxy2", build="doubles"),
    ),
    "go": (Variant(1, "epoll"), Variant(2, "glommio", build="doubles")),
    "mosquitto": (Variant(2, "epoll", build="doubles"), Variant(4, "epoll")),
}
