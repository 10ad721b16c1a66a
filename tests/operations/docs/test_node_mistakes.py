# SPDX-License-Identifier: Apache-2.0
"""Mistakes in the machines, the network and the files of a cluster from `init`. `corqtt ctl status` names each."""

import datetime
import json
import re

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from harness import DEADLINE, Deadline
from harness.faults.clock import FAKETIME
from harness.manual.production import PRODUCTION
from harness.waiting import until

pytestmark = pytest.mark.full
# a port is named after 12 s
SECONDS = DEADLINE * 2 + 12
READY = "curl -s --cacert site/ca.pem https://10.0.0.3:8080/readyz"


def drop(site, number, rule):
    site.run_on(number, f"nft add rule inet cut in {rule} drop")


def block_gossip(site, number):
    for field in ("dport", "sport"):
        drop(site, number, f"meta l4proto '{{ tcp, udp }}' th {field} 7946")


def log_in_at(site, number):
    """Makes `ctl` ask that node, whatever its state."""
    login = f"corqtt ctl login --url https://10.0.0.{number}:8080 --ca-cert site/ca.pem < site/admin.password"
    until(lambda: site.run(f"rm -rf .config; {login} || true"), lambda said: "logged in" in said, "the node has started")


def await_words(site, command, words):
    """Repeats a command of `ctl` until it fails with these words. Returns all that it has printed."""
    deadline = Deadline(words, SECONDS)
    while words not in (said := site.run(f"if corqtt ctl {command} > said 2>&1; then :; else cat said; fi")):
        deadline.what = f"{words} is in {said}"
        deadline.pause()
    print(said)
    return said


def start_with(servers, mistake):
    """Goes to production, with a mistake between `init` and the first start."""
    servers.run(PRODUCTION[0])
    mistake()
    servers.run(PRODUCTION[1])


def test_a_clock_is_ten_minutes_ahead(site):
    site.run_on(3, f"LD_PRELOAD={FAKETIME} FAKETIME=+600s FAKETIME_DONT_FAKE_MONOTONIC=1 systemctl restart corqtt")
    site.await_problem("c03: its clock is 10m ahead of that of c01, c02")
    assert [line[:3] for line in site.problems() if "clock" in line] == ["c03"]
    site.run_on(3, "systemctl restart corqtt")
    site.run(f"corqtt ctl status --wait --timeout={SECONDS:.0f}s")


def test_a_node_restarts_behind_a_firewall_that_blocks_its_peer_port(site):
    drop(site, 3, "udp dport 17946")
    site.run_on(3, "systemctl restart --no-block corqtt")
    site.await_problem("c03: it does not answer: .*the peer-port of c03 cannot be reached at UDP 10.0.0.3:17946", seconds=SECONDS)
    site.await_problem("c02: the peer-port of c03 .*; open the UDP peer-port")
    await_words(site, "status --url https://10.0.0.3:8080", "peer-port")
    until(lambda: site.run(READY), lambda body: "open the UDP peer-port" in body, "/readyz names the port")
    site.run_on(3, "nft flush chain inet cut in")
    site.run(f"corqtt ctl status --wait --timeout={SECONDS:.0f}s")


def test_the_peer_port_of_one_node_is_blocked_from_the_first_start(servers):
    start_with(site := servers, lambda: drop(site, 3, "udp dport 17946"))
    log_in_at(site, 1)
    site.await_problem("c01: the peer-port of c03 cannot be reached at UDP 10.0.0.3:17946", seconds=SECONDS)
    log_in_at(site, 3)
    site.await_problem("the peer-port of c01 cannot be reached at UDP 10.0.0.1:17946", seconds=SECONDS)


def test_the_peer_port_of_all_nodes_is_blocked_from_the_first_start(servers):
    start_with(site := servers, lambda: [drop(site, number, "udp dport 17946") for number in (1, 2, 3)])
    for number, other in ((1, "c03"), (3, "c01")):
        log_in_at(site, number)
        site.await_problem(f"the peer-port of {other} cannot be reached", seconds=SECONDS)


def test_the_gossip_port_is_blocked_from_the_first_start(servers):
    start_with(site := servers, lambda: block_gossip(site, 3))
    log_in_at(site, 1)
    site.await_problem("c01: the gossip port of a seed cannot be reached at 10.0.0.3:7946", seconds=SECONDS)
    log_in_at(site, 3)
    site.await_problem("no seed answers.*open the gossip port", seconds=SECONDS)


def test_a_node_restarts_behind_a_firewall_that_blocks_gossip(site):
    block_gossip(site, 3)
    site.run_on(3, "systemctl restart --no-block corqtt")
    site.await_problem("c03: it does not answer: .*the gossip port of c03 cannot be reached at 10.0.0.3:7946", seconds=SECONDS)
    await_words(site, "status --url https://10.0.0.3:8080", "open the gossip port")


def test_the_peer_port_is_blocked_in_one_direction(site):
    drop(site, 3, "ip saddr 10.0.0.1 udp dport 17946")
    site.await_problem("c01: the link to c03 has failed, so c02 relays.*UDP peer-port", seconds=SECONDS)
    site.await_problem("c03: the link to c01 has failed, so c02 relays.*UDP peer-port", seconds=SECONDS)


def test_a_node_has_another_secret_from_the_first_start(servers):
    start_with(site := servers, lambda: site.run("rm site/c03/cluster-secret; openssl rand -hex 32 > site/c03/cluster-secret"))
    log_in_at(site, 1)
    site.await_problem("c01: its cluster secret is not that of 10.0.0.3:7946")
    log_in_at(site, 3)
    site.await_problem("its cluster secret is not that of 10.0.0.1:7946")


def test_a_node_advertises_a_wrong_address(site):
    site.edit(site.root(3) / "etc/corqtt/corqtt.yml", "cluster: {advertise-addr: 10.0.0.33}")
    site.run_on(3, "systemctl restart --no-block corqtt")
    site.await_problem("c01: the peer-port of c03 .*10.0.0.33:17946.* calls from 10.0.0.3; .*advertise-addr", seconds=SECONDS)


def test_a_node_has_founded_a_cluster_of_its_own(site):
    log_in_at(site, 3)
    site.run_on(1, "systemctl stop corqtt; rm -r /var/lib/corqtt/data/c01")
    site.edit(site.root(1) / "etc/corqtt/corqtt.yml", "cluster: {raft-bootstrap: force, node-name: c09, members: []}")
    site.run_on(1, "systemctl start corqtt")
    site.await_problem("c03: the node c09 at 10.0.0.1:7946 is refused; it is of another cluster", seconds=SECONDS)


def test_a_file_is_edited_on_one_node_and_not_reloaded(site):
    site.edit(site.root(2) / "etc/corqtt/cluster.yml", "mqtt: {limits: {publish-rate: 10}}")
    site.run_on(2, "openssl rand -hex 32 >> /etc/corqtt/cluster-secret")
    changed = r"c02: its files have changed in mqtt\.limits\.publish-rate, the cluster secret, .*corqtt ctl reload"
    until(lambda: site.run("corqtt ctl status || true"), re.compile(changed).search, "the change is named")
    site.await_problem(changed, seconds=DEADLINE + 20)
    site.run("corqtt ctl reload", status=1)
    site.await_problem(r"c02: it differs from c01, c03 in .*publish-rate", seconds=DEADLINE + 25)
    assert not any("have changed" in line for line in site.problems())


def test_the_certificates_of_all_nodes_have_expired(site):
    key = serialization.load_pem_private_key((site.home / "site/ca.key").read_bytes(), None)
    span = (datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC), datetime.datetime(2021, 1, 1, tzinfo=datetime.UTC))
    for path in (site.root(number) / "etc/corqtt/server.pem" for number in (1, 2, 3)):
        old = x509.load_pem_x509_certificate(path.read_bytes())
        new = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *span, list(old.extensions))
        path.write_bytes(new.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    said = await_words(site, "status", "corqtt: the certificate")
    site.run("corqtt ctl status --wait", status=3)
    assert re.match(r"corqtt: the certificate of https://10\.0\.0\.\d:8080 expired on 2021-01-01T.*--renew", said), said
    assert json.loads(site.run(READY.replace("-s", "-fsk")))["certificates"] == "expired"


def test_nothing_listens_where_the_settings_name_other_systems(site):
    systems = """
        mqtt: {bridges: [{name: cloud, address: 'mqtt://10.0.0.4:1', topics: [{filter: 'plant/#'}]}]}
        events: {webhooks: [{name: backend, url: 'http://10.0.0.4:2', events: [client.connected]}]}
        sinks: [{name: archive, topics: ['plant/#'], postgresql: {url: 'postgresql://u@10.0.0.4:3/d'}}]"""
    for number in (1, 2, 3):
        site.edit(site.root(number) / "etc/corqtt/cluster.yml", systems)
    site.run("corqtt ctl reload")
    site.client(1, "device")
    for subject in ("bridge cloud", "webhook backend", "sink archive"):
        site.await_problem(f"the {subject} .*refused")

    (site.root(2) / "etc/corqtt/http.yml").write_text("{auth-mode: username, auth-url: 'http://10.0.0.4:4'}")
    site.edit(site.root(2) / "etc/corqtt/corqtt.yml", "auth: {datasource: http, conf-path: /etc/corqtt/http.yml}")
    site.run_on(2, "systemctl restart corqtt")
    site.await_problem("c02: its auth source fails.*http://10.0.0.4:4 .*refused", lambda: site.client(2, "device"))
