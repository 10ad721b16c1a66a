# SPDX-License-Identifier: Apache-2.0
"""Mistakes that the operators of other brokers have reported. `corqtt ctl status` names each, and fails."""

import contextlib
import datetime
import random
import resource

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from harness import V311
from harness.wire import publish

pytestmark = pytest.mark.full
PUBLISH = 'mosquitto_pub -h 10.0.0.2 -p 8883 --cafile site/ca.pem -u app -P "$(cat site/mqtt.password)" -t a -m b'


def conf(site, number):
    return site.root(number) / "etc/corqtt/corqtt.yml"


def test_the_limit_of_open_files_is_left_at_1024(site):
    """emqx/emqx#1279"""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    site.run_on(2, "prlimit --nofile=1024:1024 systemctl restart corqtt")
    site.run("corqtt ctl nodes --wait")
    site.await_problem("c02: its limit of open files leaves room for only")
    with pytest.raises((OSError, AssertionError)):
        for number in range(1200):
            assert site.client(2, f"device-{number}", keep_alive=0).connack.reason == 0
    site.await_problem("c02: it has .*open files")


def test_the_certificate_has_expired(site):
    """eclipse-mosquitto/mosquitto#1877"""
    path, now = site.root(2) / "etc/corqtt/server.pem", datetime.datetime.now(datetime.UTC)
    old = x509.load_pem_x509_certificate(path.read_bytes())
    span = (old.not_valid_before_utc, now + datetime.timedelta(seconds=8))
    new = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *span, list(old.extensions))
    key = serialization.load_pem_private_key((site.home / "site/ca.key").read_bytes(), None)
    path.write_bytes(new.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    site.await_problem("c02: .*server.pem.*expired")
    site.run(f"! {PUBLISH}")


def test_only_root_can_read_the_renewed_key(site):
    """eclipse-mosquitto/mosquitto#2161"""
    site.run_on(2, "cd /etc/corqtt; install -o root -g root -m 600 server.key new.key; mv new.key server.key")
    site.await_problem("c02: .*would not start.*server.key.*ermission")
    site.run("corqtt ctl nodes --wait --timeout=1s", status=7)


def test_the_certificate_lacks_its_intermediate(servers):
    """emqx/emqx#4129"""
    new = "openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
    authority = "-addext basicConstraints=critical,CA:true -addext keyUsage=keyCertSign"
    servers.run(f"""
        {new} -subj /CN=root {authority} -keyout root.key -out root.pem
        {new} -subj /CN=middle {authority} -CA root.pem -CAkey root.key -keyout middle.key -out middle.pem
        {new} -subj /CN=leaf -addext subjectAltName=IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3 -CA middle.pem -CAkey middle.key \
            -keyout leaf.key -out leaf.pem
        cat leaf.pem middle.pem > fullchain.pem""")
    servers.go_to_production("--cert=fullchain.pem --key=leaf.key --ca-cert=root.pem")
    servers.run("ssh 10.0.0.2 'cat > /etc/corqtt/server.pem' < leaf.pem; corqtt ctl reload")
    servers.await_problem("c02: .*listener.*(UnknownCA|intermediate)", lambda: servers.run(f"! {PUBLISH}"))


def test_the_firewall_lacks_the_port_for_messages_between_nodes(site):
    """emqx/emqx#2949"""
    site.run_on(3, "nft add rule inet cut in udp dport 17946 drop; nft add rule inet cut in udp sport 17946 drop")
    site.await_problem("c03.*UDP")


@pytest.mark.servers(4)
def test_the_load_balancer_cuts_idle_connections_before_their_keep_alive(servers):
    """emqx/emqx#4749"""
    (site := servers).go_to_production("--name=10.0.0.10")
    site.install_haproxy(4, "10.0.0.10")
    lines = ["listen mqtt", "mode tcp", "bind :8883", *(f"timeout {of} 5s" for of in ("connect", "client", "server"))]
    with (site.root(4) / "etc/haproxy/haproxy.cfg").open("a") as file:
        print(*lines, *(f"server c0{number} 10.0.0.{number}:8883" for number in (1, 2, 3)), sep="\n", file=file)
    site.run("ssh 10.0.0.10 systemctl reload haproxy")
    order = random.Random(1)

    def connect_until_cut():
        for device in [site.client(10, f"device-{number}", keep_alive=60) for number in order.sample(range(20), 20)]:
            with contextlib.suppress(OSError):
                device.expect_closed()

    site.await_problem("idle for 5 s.*load balancer", connect_until_cut)


def test_a_rule_does_not_match_the_topics_of_its_device(site):
    """eclipse-mosquitto/mosquitto#178"""
    site.run("corqtt ctl users add sensor-2 --generate --acl 'plant/sensor2/#=3' > sensor-2.password")
    login = '--cafile site/ca.pem -u sensor-2 -P "$(cat sensor-2.password)" -i sensor-2'
    send = f"mosquitto_pub -V 311 -h 10.0.0.2 -p 8883 {login} -q 1 -t plant/sensor-2/state -m on || true"
    site.await_problem("c02: .*not-authorized", lambda: site.run(send))


def test_a_node_returns_under_another_name(site):
    """emqx/emqx#6729"""
    site.run_on(3, "systemctl stop corqtt")
    site.edit(conf(site, 3), "cluster: {node-name: c03-new}")
    site.run_on(3, "systemctl restart --no-block corqtt")
    site.await_problem("c03: it does not answer")


def test_nodes_are_switched_off_without_leaving(site):
    """vernemq/vernemq#193"""
    for number in (3, 2):
        site.run_on(number, "systemctl stop corqtt")
    site.await_problem("c01: most voters have to be up")


def test_the_disk_is_full(servers):
    """vernemq/vernemq#1777"""
    servers.run_on(2, "systemctl stop corqtt; mount -t tmpfs -o size=512m,mode=777 none /var/lib/corqtt/data")
    servers.go_to_production()
    servers.run_on(2, "! cat /dev/zero > /var/lib/corqtt/data/old.log")
    servers.await_problem("c02: .*disk")


def test_a_listener_is_bound_to_loopback(site):
    """eclipse-mosquitto/mosquitto#1985"""
    site.edit(conf(site, 2), "mqtt: {listeners: [{kind: tls, address: '127.0.0.1:8883'}]}")
    site.run_on(2, "systemctl restart corqtt")
    site.run(f"corqtt ctl nodes --wait; ! {PUBLISH}")
    site.await_problem("c02: .*loopback")


def test_the_packet_size_limit_is_below_the_payloads(site):
    """emqx/emqx#4783"""
    for number in (1, 2, 3):
        site.edit(site.root(number) / "etc/corqtt/cluster.yml", "mqtt: {options: {capabilities: {maximum-packet-size: 64KiB}}}")
    site.run("corqtt ctl reload")
    with contextlib.suppress(OSError):
        site.client(2, "camera", V311).send(publish(V311, "pictures", bytes(200 << 10), qos=1, pid=1))
    site.await_problem("c02: .*maximum-packet-size")
