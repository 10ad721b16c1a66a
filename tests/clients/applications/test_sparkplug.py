# SPDX-License-Identifier: Apache-2.0
"""A Sparkplug host and its edges, of pysparkplug. The number behind a birth or death is its bdSeq."""

import itertools
import json

import pytest

from clients.applications.programs import RETURN_SECONDS, sparkplug
from clients.applications.sites import Single, Three

pytestmark = pytest.mark.full

AWARE = {"options": {"sparkplug-aware": True}}


def expect_answer(host, command):
    host.tell(command)
    host.expect(f"got NDATA edge {command}")


def crash(site):
    site.interrupt()


def stop(site):
    site.await_wills()
    site.victim.stop()


ENDS = pytest.mark.parametrize(("end", "mqtt"), [(crash, {}), (stop, AWARE)], ids=["crash", "stop"])


def test_a_host_commands_its_edge_again(site, run):
    host = run(sparkplug("host", site.port))
    host.expect("online 1")
    edge = run(sparkplug("edge", site.port))
    edge.expect("host online 1")
    host.expect("got NBIRTH edge 0")
    expect_answer(host, "before")
    site.interrupt()
    host.expect("online 2", seconds=RETURN_SECONDS)
    edge.expect("host online 2", seconds=RETURN_SECONDS)
    expect_answer(host, "after")


def test_a_stop_leaves_the_state_of_a_host_offline(keep, run, connect, tmp_path):
    """A host answers its own will with "online". That answer must not follow the will on the same connection."""
    site = keep(Single(tmp_path))
    host = run(sparkplug("host", site.port))
    host.expect("online 1")
    site.steady.stop()
    host.close()
    site.start()
    reader = connect(site.steady)
    reader.subscribe("spBv1.0/STATE/scada")
    assert json.loads(reader.receive().payload) == {"timestamp": 1, "online": False}


def test_a_host_that_takes_10_ms_per_message_gets_300_births_of_50_kb(spawn, run):
    broker = spawn()
    run(sparkplug("plant", broker.port, 300, 50_000)).expect("waiting")
    host = run(sparkplug("host", broker.port, "", 0.01))
    births = host.expect("got NBIRTH", 300)
    assert sorted(birth.split()[0] for birth in births) == sorted(f"edge{at}" for at in range(300))


# The order needs a client id: without one, the broker cannot tell that both connections are of one client.
@ENDS
def test_a_host_gets_the_old_death_before_the_new_birth(keep, run, tmp_path, end, mqtt):
    site = keep(Three(tmp_path, mqtt=mqtt))
    host = run(sparkplug("host", site.steady.port))
    host.expect("online 1")
    edge = run(sparkplug("edge", site.port, "edge"))
    edge.expect("host online 1")
    host.expect("got NBIRTH edge 0")
    end(site)
    host.expect("got NBIRTH edge 1", seconds=RETURN_SECONDS)
    assert host.events("got") == ["NBIRTH edge 0", "NDEATH edge 0", "NBIRTH edge 1"]


@ENDS
def test_an_edge_sees_its_host_offline_and_then_online(keep, run, tmp_path, end, mqtt):
    site = keep(Three(tmp_path, victim_leads=False, mqtt=mqtt))
    host = run(sparkplug("host", site.port, "scada"))
    host.expect("online 1")
    edge = run(sparkplug("edge", site.steady.port))
    edge.expect("host online 1")
    end(site)
    edge.expect("host online 2", seconds=RETURN_SECONDS)
    host.expect("online 2")
    expect_answer(host, "after")
    # The host may find its will retained, and then says "online" a second time.
    assert [state for state, _ in itertools.groupby(edge.events("host"))] == ["online 1", "offline 1", "online 2"]


def test_a_host_gets_the_death_of_an_edge_without_a_client_id_after_a_crash(keep, run, tmp_path):
    site = keep(Three(tmp_path))
    host = run(sparkplug("host", site.steady.port))
    host.expect("online 1")
    run(sparkplug("edge", site.port)).expect("host online 1")
    host.expect("got NBIRTH edge 0")
    site.interrupt()
    host.expect("got", 3, RETURN_SECONDS)
    assert sorted(host.events("got")) == ["NBIRTH edge 0", "NBIRTH edge 1", "NDEATH edge 0"]
