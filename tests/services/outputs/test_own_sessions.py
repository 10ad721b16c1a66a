# SPDX-License-Identifier: Apache-2.0
"""The sessions of outputs are no clients, and `why` names the output that refuses a client."""

from harness import V311
from harness.backup import operator
from harness.login import bearer
from harness.outputs.cases import LITTLE_ROOM, each
from harness.outputs.kinds import ROOT
from harness.sessions import admitted, leave
from harness.wire import publish


@each(kinds=("bridge", "sink"), in_ci="bridge")
def test_an_output_is_in_no_count_or_list_of_clients(new_site, output, size):
    site = new_site(size, output)
    site.publish(5)
    site.until(lambda: site.total(output, "count"), "the messages wait")
    api, ctl = site.api(), site.ctl()

    def total(field):
        return sum(bearer(node, operator().token).get("/api/v1/mqtt/stat/overall")[field] for node in site.nodes)

    def counts():
        return [total(f"clients_{key}") for key in ("connected", "disconnected", "total", "maximum")]

    # a node caches its statistics for a moment
    site.until(lambda: total("messages_received") >= 5, "the statistics have the publisher")
    assert counts() == [1, 0, 1, 1]
    assert sum(node.metric("clients_connected") for node in site.nodes) == 1
    for flags in ([], ["--sort=queue"]):
        assert [client["id"] for client in ctl.json("clients", *flags)] == ["pub1"]
    if size > 1:
        assert api.get("/api/v1/cluster/stat/online") == 1
    leave(site.client())
    site.until(lambda: counts()[:3] == [0, 0, 0], "no client is left")


@each(kinds=("bridge",), in_ci="bridge")
def test_commands_that_name_the_session_of_an_output_find_it(new_site, output, size):
    site = new_site(size, output)
    site.publish(5)
    ctl = site.ctl()
    assert [client["id"] for client in ctl.json("clients", "$bridge:")] == ["$bridge:hub"]
    site.until(lambda: len(ctl.json("queue", "$bridge:hub")) == 5, "the queue is listed")
    ctl.run("kick", "$bridge:hub")


@each(in_ci="bridge")
def test_why_names_the_full_output_that_refuses_a_client(new_site, output, size):
    site = new_site(size, output, blocks=LITTLE_ROOM)
    site.fill()

    def finding():
        # the refusal that fills the queue may come from another node, which names no output
        site.offer()
        findings = site.api().get("/api/v1/client", id="pub1")["findings"]
        return next((found for found in findings if found["about"] == {"kind": "output", "name": output.name}), None)

    assert site.until(finding, "the finding names the output")["cause"] == "publish-refused"

    # MQTT 3 has no refusal, so this client loses its connection and its session
    old = admitted(site.nodes[0], V311, "old", clean=True, block=None)[0]
    old.send(publish(V311, f"{ROOT}/old/1", b"x", qos=1, pid=1))
    old.expect_closed()
    for name in ("pub1", "old"):
        assert f"the output {output.name} has no room" in site.ctl().run("why", name, status=1).stdout
