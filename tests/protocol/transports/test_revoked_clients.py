# SPDX-License-Identifier: Apache-2.0
"""A reload that revokes a certificate ends the connections that logged in with it, and no others."""

import contextlib
import ssl

import pytest

from harness import V5, unique
from harness.certificates import Authority
from harness.quic import Connection
from harness.transport import LOOPBACK, listener
from harness.websocket import WebSocket
from harness.wire import CONNACK, Wire, connect, will_of

NOT_AUTHORIZED = 0x87


class RevokingBroker:
    """The root has issued `kept`, `lost`, and the CA `sub` with its client `below`. Two more roots have a client each."""

    def __init__(self, spawn, folder, stack, transport, trusted=("ca",), has_lists=True):
        self.root, self.stack, self.transport = Authority(folder), stack, transport
        self.root.issue_server()
        for name in ("kept", "lost"):
            self.root.issue_client(name)
        sub = Authority(folder, "sub", "sub", issuer=self.root)
        sub.issue_client("below")
        if "sub" not in trusted:
            sub.join("below", "below", "sub")
        sub.revoke(file="sub-crl.pem")
        Authority(folder, "other", "other").issue_client("of-other")
        Authority(folder, file="namesake").issue_client("of-namesake")
        block = listener(transport, self.root)
        block["tls"]["ca-cert"] = str(self.root.join("trusted", *trusted))
        if has_lists:
            block["tls"]["crl"] = str(self.write_lists())
        self.broker = spawn(listeners=[(transport, block), ("tcp", listener("tcp"))][:: -1 if transport == "quic" else 1], shards=2)

    def write_lists(self, *revoked):
        self.root.revoke(*revoked)
        return self.root.join("lists", "crl", "sub-crl")

    def revoke(self, *names):
        mark = self.broker.log_mark()
        self.write_lists(*names)
        self.reload(mark)

    def trust(self, *names):
        mark = self.broker.log_mark()
        self.root.join("trusted", *names)
        self.reload(mark)

    def reload(self, mark):
        self.broker.reload()
        self.broker.await_line("certificates read again", since=mark)

    def open(self, name, context=None, session=None):
        """A connection after its handshake."""
        if self.transport == "quic":
            opened = self.stack.enter_context(Connection(self.broker.udp_address, authority=self.root, client=name)).stream()
        else:
            context = context or self.root.context(name)
            opened = context.wrap_socket(self.broker.endpoint.connect(), server_hostname=LOOPBACK, session=session)
            if self.transport == "wss":
                opened = WebSocket(opened, self.broker.endpoint.url_host)
        return self.stack.enter_context(contextlib.closing(Wire(None, V5, opened)))

    def log_in(self, name, *resumption):
        client = self.open(name, *resumption)
        client.connect(unique(name), will=will_of(V5, f"state/{name}", b"offline"))
        return client


@pytest.fixture
def site(spawn, tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda *arguments: RevokingBroker(spawn, tmp_path, stack, *arguments)


@pytest.mark.parametrize(
    ("transport", "trusted"),
    [
        ("tls", ["ca"]),
        ("quic", ["ca"]),
        pytest.param("wss", ["ca"], marks=pytest.mark.full),
        pytest.param("tls", ["ca", "sub"], marks=pytest.mark.full),
    ],
    ids=str,
)
def test_only_the_revoked_clients_are_disconnected(site, transport, trusted):
    site = site(transport, trusted)
    clients = {name: [site.log_in(name) for _ in range(3)] for name in ("kept", "lost", "below")}
    watcher = site.log_in("kept")
    watcher.subscribe("state/#")
    for revoked, name, cause in ((["lost"], "lost", "it is revoked"), (["lost", "sub"], "below", "a CA above it is revoked")):
        site.revoke(*revoked)
        for client in clients.pop(name):
            client.expect_refused(NOT_AUTHORIZED)
            assert watcher.expect_message().topic == f"state/{name}"
        site.broker.await_line("the certificate no longer counts", cause)
        for others in clients.values():
            for client in others:
                client.expect_alive()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def test_a_resumed_session_is_disconnected(site, version):
    site = site("tls")
    context = site.root.context("below", oldest=version, newest=version)
    resumed = site.log_in("below", context, site.log_in("below", context).socket.session)
    assert resumed.socket.session_reused
    site.revoke("sub")
    resumed.expect_refused(NOT_AUTHORIZED)


@pytest.mark.parametrize("transport", ["tls", pytest.param("quic", marks=pytest.mark.full)])
def test_a_handshake_from_before_the_reload_admits_no_connect_after_it(site, transport):
    site = site(transport)
    connected, waiting = site.log_in("lost"), site.open("lost")
    site.revoke("lost")
    connected.expect_refused(NOT_AUTHORIZED)
    waiting.send(connect(V5, unique("late")))
    assert waiting.expect(CONNACK).reason == NOT_AUTHORIZED


@pytest.mark.parametrize("transport", ["tls", pytest.param("quic", marks=pytest.mark.full)])
def test_only_the_clients_of_a_removed_authority_are_disconnected(site, transport):
    site = site(transport, ["ca", "other", "namesake"], False)
    kept, of_other, of_namesake = (site.log_in(name) for name in ("kept", "of-other", "of-namesake"))
    waiting = site.open("of-other")
    site.trust("ca", "namesake")
    of_other.expect_refused(NOT_AUTHORIZED)
    site.broker.await_line("the certificate no longer counts", "ca-cert")
    of_namesake.expect_alive()

    site.trust("ca")
    waiting.send(connect(V5, unique("late")))
    assert waiting.expect(CONNACK).reason == NOT_AUTHORIZED
    of_namesake.expect_refused(NOT_AUTHORIZED)
    kept.expect_alive()
    site.log_in("kept").expect_alive()
