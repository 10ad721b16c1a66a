# SPDX-License-Identifier: Apache-2.0
"""Small TLS records for devices with small buffers: OpenSSL is the client, and a relay measures what the broker sends."""

import contextlib
import select
import socket
import subprocess
import threading

import pytest

from harness import DEADLINE, V5, certificates
from harness.broker import SpawnedBroker
from harness.transport import LOOPBACK, listener
from harness.wire import Wire

BOTH = pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
HEADER_BYTES = 5
PAYLOAD = bytes(range(256)) * 80


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """Its listeners have no limit, and one of 700 bytes. The certificate chain takes more than 1,024 bytes."""
    authority = certificates.Authority(tmp_path_factory.mktemp("records"))
    authority.issue_server(rsa_bits=2048)
    with authority.file("server.pem").open("ab") as chain:
        chain.write(authority.ca.read_bytes())
    free, limited = listener("tls", authority), listener("tls", authority)
    limited["tls"]["max-record-bytes"] = 700
    spawned = SpawnedBroker(listeners=[("tls", free), ("tls", limited)], shards=2)
    spawned.ca = authority.ca
    yield spawned
    spawned.stop()


def relay(door, endpoint, sent):
    """Passes one connection on, and appends what the broker sends to `sent`."""
    with door.accept()[0] as client, endpoint.connect() as server, contextlib.suppress(ConnectionError):
        while ready := select.select([client, server], [], [], DEADLINE)[0]:
            if not (data := ready[0].recv(1 << 16)):
                return
            if ready[0] is server:
                sent += data
            (client if ready[0] is server else server).sendall(data)


def records(endpoint, ca, *options):
    """The broker's records, each with its header, of a connection on which a client gets its own large message."""
    sent = bytearray()
    near, far = socket.socketpair()
    with socket.create_server((LOOPBACK, 0)) as door, near, far:
        door.settimeout(DEADLINE)
        thread = threading.Thread(target=relay, args=(door, endpoint, sent))
        thread.start()
        command = ["openssl", "s_client", "-quiet", "-verify_quiet", "-verify_return_error", "-CAfile", ca, *options]
        with subprocess.Popen([*command, "-connect", f"{LOOPBACK}:{door.getsockname()[1]}"], stdin=far, stdout=far) as openssl:
            try:
                client = Wire(None, V5, near)
                client.connect()
                client.subscribe("records")
                client.publish("records", PAYLOAD)
                assert client.expect_message().payload == PAYLOAD
            finally:
                openssl.kill()
                thread.join()
    found = []
    while sent:
        size = HEADER_BYTES + int.from_bytes(sent[3:5], "big")
        found.append(bytes(sent[:size]))
        del sent[:size]
    return found


def largest(*arguments):
    return max(map(len, records(*arguments)))


@BOTH
@pytest.mark.parametrize("asked", [512, 1024, 4096])
def test_a_client_gets_the_records_that_it_asks_for(broker, version, asked):
    assert asked - 16 < largest(broker.endpoints[0], broker.ca, version, "-maxfraglen", str(asked)) <= asked


@BOTH
def test_a_client_that_does_not_ask_gets_full_records(broker, version):
    assert largest(broker.endpoints[0], broker.ca, version) > 16384


@BOTH
@pytest.mark.parametrize(("options", "limit"), [([], 700), (["-maxfraglen", "512"], 512), (["-maxfraglen", "2048"], 700)])
def test_the_lower_of_the_listeners_limit_and_the_request_holds(broker, version, options, limit):
    assert limit - 16 < largest(broker.endpoints[1], broker.ca, version, *options) <= limit


def test_the_limit_outlasts_a_reload(broker):
    mark = broker.log_mark()
    broker.reload()
    broker.await_line("certificates read again", "of=tls-2", since=mark)
    assert largest(broker.endpoints[1], broker.ca) <= 700


def test_a_handshake_message_that_fits_a_record_is_not_cut(broker):
    """Older Mbed TLS cannot join the parts of one."""
    found = records(broker.endpoints[0], broker.ca, "-tls1_2", "-maxfraglen", "2048")[:4]
    server_hello, certificate, key_exchange, hello_done = 2, 11, 12, 14
    assert [record[HEADER_BYTES] for record in found] == [server_hello, certificate, key_exchange, hello_done]
    assert all(len(record) == HEADER_BYTES + 4 + int.from_bytes(record[6:9], "big") for record in found)


def test_the_limit_of_mqtt_tls_is_for_the_flags_listener_too(spawn):
    authority = certificates.authority()
    tls = {**listener("tls")["tls"], "max-record-bytes": "1KiB"}
    broker = spawn(conf=f"mqtt: {{tcp: '', ws: '', tls: {tls}}}", listeners=[], flags={"tls": f"{LOOPBACK}:0"})
    assert 1000 < largest(broker.endpoint, authority.ca) <= 1024
