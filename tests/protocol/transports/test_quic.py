# SPDX-License-Identifier: Apache-2.0
"""MQTT over QUIC, with aioquic as the client."""

import os
import shutil
import socket
import time

import pytest

from harness import DEADLINE, V5, V311, certificates, unique
from harness import wire as mqtt
from harness.broker import ExitedAtStart
from harness.ports import free_ports
from harness.quic import RESET, Connection, Refused
from harness.transport import listener


def start(spawn, conf="", *, authority=None, tls=None, **keys):
    """A broker with a TCP and a QUIC listener, and the UDP address of the second."""
    block = listener("quic", authority) | keys
    block["tls"] |= tls or {}
    broker = spawn(conf=conf, listeners=[("tcp", listener("tcp")), ("quic", block)])
    return broker, broker.udp_address


def client(broker, connection=None, version=V5, client_id=None, **settings):
    """A connected client, on a new stream of `connection` or else over TCP."""
    made = mqtt.Wire(broker, version, opened=connection and connection.stream())
    made.connect(client_id or unique("quic"), **settings)
    return made


@pytest.mark.parametrize("version", [V311, V5])
@pytest.mark.parametrize("qos", [0, 1, 2])
def test_messages_travel_between_quic_and_tcp(spawn, version, qos):
    broker, address = start(spawn)
    payload = os.urandom(600_000)
    with Connection(address) as connection:
        quic, tcp = client(broker, connection, version), client(broker, version=version)
        for sender, receiver, topic in ((quic, tcp, "up"), (tcp, quic, "down")):
            receiver.subscribe(topic, qos)
            sender.publish(topic, payload, qos=qos)
            assert receiver.expect_message().payload == payload


def test_a_restarted_broker_resets_the_connections_of_its_killed_process(spawn):
    (port,) = free_ports(1)
    broker, address = start(spawn, address=f"127.0.0.1:{port}")
    with Connection(address) as connection:
        quic = client(broker, connection)
        broker.kill()
        start(spawn, address=f"127.0.0.1:{port}")
        quic.send(mqtt.PING)
        quic.expect_closed()
        assert connection.ended == RESET


@pytest.mark.full
@pytest.mark.parametrize("window", [1 << 20, 4 << 20])
def test_a_slow_reader_that_grants_credit_in_large_steps_loses_nothing(spawn, window):
    """It reads 16 KiB a second, and grants credit after each quarter of its window."""
    broker, address = start(spawn)
    with Connection(address, window=window) as connection:
        reader, publisher = client(broker, connection, keep_alive=0), client(broker, keep_alive=0)
        reader.subscribe("t", 0)
        # slowly enough for the window to fill before the broker has to queue
        for _ in range(2500):
            publisher.publish("t", bytes(8192), qos=1)
            time.sleep(0.004)
        for _ in range(70):
            reader.expect_message()
            time.sleep(0.5)
        for _ in range(2500 - 70):
            reader.expect_message()


def test_each_stream_is_a_connection_of_its_own(spawn):
    broker, address = start(spawn)
    with Connection(address) as connection:
        first, second = client(broker, connection), client(broker, connection)
        first.send(mqtt.disconnect(V5))
        first.expect_closed()
        without_connect = mqtt.Wire(broker, V5, opened=connection.stream())
        without_connect.send(mqtt.publish(V5, "data/stream"))
        without_connect.expect_closed()
        second.expect_alive()


def test_a_client_keeps_its_connection_when_its_address_changes(spawn):
    broker, address = start(spawn)
    with Connection(address) as connection:
        moving, other = client(broker, connection), client(broker)
        moving.subscribe("news", 1)
        for source in ("127.0.0.7", "127.0.0.8"):
            connection.move(source)
            moving.expect_alive()
            assert connection.local_address[0] == source
            other.publish("news", source.encode(), qos=1)
            assert moving.expect_message().payload == source.encode()


def test_the_will_is_sent_when_the_quic_connection_ends(spawn):
    broker, address = start(spawn)
    watcher = client(broker)
    watcher.subscribe("gone")
    with Connection(address) as connection:
        leaving = client(broker, connection, will=mqtt.will_of(V5, "gone", b"bye"))
    assert watcher.expect_message().payload == b"bye"
    leaving.expect_closed()


def test_another_application_protocol_is_refused_and_logged(spawn):
    broker, address = start(spawn)
    with pytest.raises(Refused), Connection(address, alpn="h3"):
        pass
    broker.await_line("connection refused", "QUIC handshake")


def test_garbage_disturbs_nobody(spawn):
    broker, address = start(spawn)
    with Connection(address) as connection, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        quic = client(broker, connection)
        for first in range(256):
            udp.sendto(bytes([first, 0, 0, 0, 1]) + os.urandom(first * 5), address)
        quic.expect_alive()


def test_a_connection_without_a_stream_is_closed(spawn):
    broker, address = start(spawn, "mqtt: {limits: {connect-timeout: 2s}}")
    with Connection(address) as connection:
        connection.wait_closed()
    broker.await_line("limit=connect-timeout")


def test_streams_count_against_the_listeners_limit(spawn):
    broker, address = start(spawn, **{"max-connections": 1})
    with Connection(address) as connection:
        first = client(broker, connection)
        second = mqtt.Wire(broker, V5, opened=connection.stream(mqtt.connect(V5, "second")))
        second.expect_closed()
        broker.await_line("limit=max-connections", "{}:{}".format(*connection.local_address))
        first.expect_alive()


@pytest.mark.parametrize("name", [None, "expired", "stranger"])
def test_a_client_certificate_is_demanded(spawn, name):
    broker, address = start(spawn, tls={"ca-cert": str(certificates.authority().ca)})
    # In TLS 1.3 the client's handshake ends before the broker has judged its certificate.
    Connection(address, client=name).start().wait_closed()
    broker.await_line("connection refused", "QUIC handshake")


def test_a_client_certificate_names_the_user(spawn, tmp_path):
    users = tmp_path / "users.yml"
    users.write_text("{users: {}, acl: {'users/%u': 3}}")
    conf = f"auth: {{way: 1, datasource: 5, conf-path: {users}, certificate-user: cn}}"
    broker, address = start(spawn, conf, tls={"ca-cert": str(certificates.authority().ca)})
    with Connection(address, client="client") as connection:
        # Some of them belong to another shard than the one that accepts them.
        for turn in range(8):
            quic = client(broker, connection)
            quic.subscribe("users/client", amid_traffic=True)
            quic.publish("users/client", b"%d" % turn)
            # An earlier client's message may still be on its way from another shard.
            while (received := int(quic.expect_message().payload)) != turn:
                assert received < turn


@pytest.mark.parametrize("zero_rtt", [False, True])
def test_early_data_is_taken_only_if_allowed(spawn, zero_rtt):
    broker, address = start(spawn, f"mqtt: {{tls: {{zero-rtt: {str(zero_rtt).lower()}}}}}")
    with Connection(address) as first:
        ticket = first.tickets.get(timeout=DEADLINE)
    resumed = Connection(address, ticket=ticket)
    quic = mqtt.Wire(broker, V5, opened=resumed.stream(mqtt.connect(V5, "early")))
    with resumed:
        quic.expect(mqtt.CONNACK)
        assert resumed.handshake.session_resumed
        assert resumed.handshake.early_data_accepted == zero_rtt


def test_new_certificates_are_shown_after_a_reload(spawn, tmp_path_factory):
    old, new = (certificates.write_all(tmp_path_factory.mktemp(name)) for name in ("old", "new"))
    broker, address = start(spawn, authority=old)
    with Connection(address, authority=old) as before:
        stays = client(broker, before)
        for name in ("server.pem", "server.key"):
            shutil.copy(new.file(name), old.file(name))
        mark = broker.log_mark()
        broker.reload()
        broker.await_line("certificates", "quic", since=mark)
        with Connection(address, authority=new) as after:
            client(broker, after).expect_alive()
        stays.expect_alive()


def test_clients_are_told_of_a_shutdown(spawn):
    broker, address = start(spawn)
    with Connection(address) as connection:
        quic = client(broker, connection)
        broker.terminate()
        quic.expect_refused(0x8B)
        assert broker.wait() == 0


def test_a_port_in_use_is_named(spawn):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", 0))
        with pytest.raises(ExitedAtStart, match="listener quic cannot listen"):
            start(spawn, address="{}:{}".format(*taken.getsockname()))
