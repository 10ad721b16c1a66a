# SPDX-License-Identifier: Apache-2.0
"""A source that is down or hangs denies, connected clients go on, and the broker recovers by itself."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from harness import V311, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, killed, may_publish
from harness.auth.sources import BOTH, each
from harness.servers.relay import Relay
from harness.waiting import await_fact

servers = pytest.mark.parametrize("name", each("redis", "postgresql", "mariadb", "mysql", "http"))


@contextlib.contextmanager
def logins_of_strangers(site, threads=3):
    """Unknown users log in all the time. Yields the set of reason codes that they get."""
    reasons, stop = set(), Event()

    def keep_trying():
        while not stop.wait(0.005):
            reasons.add(site.login((unique("stranger"), "guess")))

    with ThreadPoolExecutor(threads) as pool:
        running = [pool.submit(keep_trying) for _ in range(threads)]
        try:
            yield reasons
        finally:
            stop.set()
    for thread in running:
        thread.result()


def test_a_source_that_is_back_counts_as_up_although_no_client_asks_it(open_site, sources):
    site = open_site(sources("redis"))
    with killed(site.source.server):
        assert site.login((unique("stranger"), "guess")) == UNAVAILABLE
        assert site.broker.metric("corqtt_auth_source_up") == 0
    await_fact(lambda: site.broker.metric("corqtt_auth_source_up") == 1, "the source is probed")


@servers
@pytest.mark.parametrize("seconds", [0.5, pytest.param(30, marks=pytest.mark.full)])
def test_a_source_is_killed_under_load(open_site, sources, name, seconds):
    site = open_site(sources(name), {"cache": {"ttl": "5m", "logins": True}})
    ann, uncached = site.user({"#": BOTH}), site.user({"#": BOTH})
    client = site.connect(ann)
    client.subscribe("t", qos=1)
    with logins_of_strangers(site) as reasons:
        await_fact(lambda: reasons, "the load has begun")
        with killed(site.source.server):
            end = time.monotonic() + seconds
            while time.monotonic() < end or UNAVAILABLE not in reasons:
                assert (site.login(uncached), site.login(uncached, version=V311)) == (UNAVAILABLE,) * 2
                assert site.login(ann) == ACCEPTED
                assert may_publish(client, "t") and client.receive().topic == "t"
            assert site.broker.metric("corqtt_auth_source_up") == 0
        returned = time.monotonic()
        await_fact(lambda: site.login(uncached) == ACCEPTED, "logins work again", 10)
        print(f"{name}: logins work {time.monotonic() - returned:.3f} s after the source's return")
    assert reasons == {BAD_LOGIN, UNAVAILABLE}
    assert site.broker.metric("corqtt_auth_source_failures_total") > 0
    site.broker.await_line("auth source works again")


@servers
def test_the_broker_starts_without_its_source_and_names_it_once(open_site, sources, name):
    source = sources(name)
    source.put(user := unique("u"), "pw", {})
    with killed(source.server):
        site = open_site(source)
        assert [site.login((user, "pw")) for _ in range(3)] == [UNAVAILABLE] * 3
    assert site.login((user, "pw")) == ACCEPTED
    site.broker.await_line("auth source works again")
    [line] = [line for line in list(site.broker.lines) if "auth source fails" in line]
    assert f"127.0.0.1:{source.server.port}" in line and "refused" in line


@servers
def test_a_restart_of_the_source_costs_no_login(open_site, sources, name):
    site = open_site(sources(name))
    before, after = site.user(), site.user()
    assert site.login(before) == ACCEPTED
    with killed(site.source.server):
        pass
    assert site.login(after) == ACCEPTED


@servers
@pytest.mark.parametrize("fate", ["silent", "closed"])
def test_dead_connections_cost_no_login(open_site, sources, name, fate):
    source = sources(name)
    with contextlib.closing(Relay(source.server.port)) as relay, ThreadPoolExecutor(4) as pool:
        site = open_site(source, {**source.through(relay.port), "timeout": "5s", "cache": {"ttl": 0}})
        users = [site.user() for _ in range(4)]
        assert set(pool.map(site.login, users * 5)) == {ACCEPTED}
        relay.lose_connections(fate)
        assert list(pool.map(site.login, [*users[:2], (users[2].name, "wrong")])) == [ACCEPTED, ACCEPTED, BAD_LOGIN]
        assert set(pool.map(site.login, users * 5)) == {ACCEPTED}
        assert site.broker.metric("corqtt_auth_source_failures_total") == 0


def test_a_source_that_hangs_is_given_up_at_the_timeout(open_site, sources):
    site = open_site(sources("redis"), {"timeout": "1s"})
    ann = site.user()
    site.source.server.pause()
    try:
        assert site.login(ann) == UNAVAILABLE
        site.broker.await_line("auth source fails", "no answer within 1s")
    finally:
        site.source.server.resume()
    await_fact(lambda: site.login(ann) == ACCEPTED, "logins work again")


def test_rules_lapse_while_the_source_stays_down_and_return_with_it(open_site, sources):
    site = open_site(sources("redis"), {"cache": {"ttl": "1s"}})
    ann = site.user({"t": BOTH})
    began = time.monotonic()
    client = site.connect(ann)
    with killed(site.source.server):
        await_fact(lambda: not may_publish(client, "t"), "the rules lapse")
        assert time.monotonic() - began > 1.5
    await_fact(lambda: may_publish(client, "t"), "the rules are renewed")
