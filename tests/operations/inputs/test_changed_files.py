# SPDX-License-Identifier: Apache-2.0
"""Changed users and certificates are noticed without a signal."""

import contextlib
import os
import shutil
import socket
import ssl
import threading
import time

import pytest
import yaml

from harness import DEADLINE, V5, certificates, unique
from harness.cluster import Cluster
from harness.login import PASSWORD, bearer, dashboard_command, first_login, log_in
from harness.quic import Connection
from harness.transport import listener
from harness.wire import CONNACK, Wire, connect

USERS_READ = ("users read again", "of=auth")


def users(**passwords):
    entries = {name: {"password": password} for name, password in passwords.items()}
    return yaml.safe_dump({"password-hash": 0, "acl": {"#": 3}, "users": entries}, sort_keys=False)


def auth(path, **more):
    return {"way": 1, "datasource": "file", "conf-path": str(path), **more}


def is_admitted(broker, name, password):
    with contextlib.closing(Wire(broker, V5)) as client:
        client.send(connect(V5, unique("c"), username=name, password=password.encode()))
        return client.expect(CONNACK).reason == 0


def serial_at(address, authority):
    with authority.context().wrap_socket(socket.create_connection(address, DEADLINE), server_hostname=address[0]) as made:
        return int(made.getpeercert()["serialNumber"], 16)


@contextlib.contextmanager
def noticed(broker, *lines):
    """What the block changes leads to a line of the log with the parts of each of `lines`."""
    mark = broker.log_mark()
    yield
    for parts in lines:
        broker.await_line(*parts, since=mark)


def count(broker, *parts):
    return sum(all(part in line for part in parts) for line in list(broker.lines))


def project(mount, source):
    """Updates a Secret's volume as the kubelet does: the files are links through `..data`, which is exchanged."""
    version = shutil.copytree(source, mount / unique(".."))
    old = (mount / "..data").resolve()
    (mount / "..data_tmp").symlink_to(version.name)
    (mount / "..data_tmp").replace(mount / "..data")
    for file in version.iterdir():
        with contextlib.suppress(FileExistsError):
            (mount / file.name).symlink_to(f"..data/{file.name}")
    shutil.rmtree(old, ignore_errors=True)


def test_a_kubernetes_secret_renews_users_and_the_certificates_of_all_listeners(spawn, tmp_path):
    source, mount = tmp_path / "source", tmp_path / "mount"
    source.mkdir()

    def publish(password):
        authority = certificates.Authority(source)
        serial = authority.issue_server()
        (source / "users.yml").write_text(users(ann=password))
        project(mount, source)
        return authority, serial

    publish("first")
    tls = {"server-cert": str(mount / "server.pem"), "server-key": str(mount / "server.key")}
    conf = yaml.safe_dump({"auth": auth(mount / "users.yml"), "mqtt": {"tls": tls}, "dashboard": {"tls": tls}})
    broker = spawn(conf=conf, listeners=[(kind, {"kind": kind, "address": "127.0.0.1:0"}) for kind in ("tcp", "tls", "quic")])
    assert is_admitted(broker, "ann", "first")
    with noticed(broker, USERS_READ, *(("certificates read again", f"of={of}") for of in ("tls", "quic", "http"))):
        authority, serial = publish("second")
    assert [is_admitted(broker, "ann", password) for password in ("first", "second")] == [False, True]
    assert serial_at((broker.host, broker.endpoints[1].port), authority) == serial
    assert serial_at(broker.http, authority) == serial
    with Connection(broker.udp_address, authority=authority) as connection:
        Wire(broker, V5, connection.stream()).connect(username="ann", password=b"second")


def test_a_users_file_is_read_when_it_is_whole_and_nothing_else_with_it(spawn, tmp_path):
    file = tmp_path / "users.yml"
    file.write_text(users(ann="one", bob="two"))
    broker = spawn(conf=yaml.safe_dump({"auth": auth(file)}), listeners=[("tcp", listener("tcp")), ("tls", listener("tls"))])
    before = file.stat()
    # The first part is a valid file without bob. The writer takes longer than the broker waits for rest,
    # but never pauses that long.
    head, last = users(ann="uno", bob="due").split("  bob")
    with noticed(broker, USERS_READ), file.open("w") as out:
        for part in (head, *"  bob"):
            out.write(part)
            out.flush()
            time.sleep(0.5)
            assert is_admitted(broker, "bob", "two")
        out.write(last)
        out.flush()
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert file.stat().st_size == before.st_size
    assert [is_admitted(broker, "bob", password) for password in ("two", "due")] == [False, True]
    assert (count(broker, "read again"), count(broker, "ERROR")) == (1, 0)


def test_a_certificate_waits_for_its_key_and_is_reported_once(spawn, tmp_path):
    authority = certificates.Authority(tmp_path)
    old, new = authority.issue_server(), authority.issue_server("new")
    tokens = tmp_path / "tokens"
    tokens.touch()
    broker = spawn(conf=f"dashboard: {{tokens-file: {tokens}}}", listeners=[("tls", listener("tls", authority))])
    with noticed(broker, ("ERROR", "do not belong to each other")):
        authority.file("new.pem").replace(authority.file("server.pem"))
    # meanwhile the bad file would have been reported again
    with noticed(broker, ("tokens read again",)):
        token = dashboard_command("token", tokens, "ci", "--role=viewer")
    assert bearer(broker, token).get("/dashboard/session")["username"] == "ci"
    assert serial_at((broker.host, broker.port), authority) == old
    with noticed(broker, ("certificates read again",)):
        authority.file("new.key").replace(authority.file("server.key"))
    assert serial_at((broker.host, broker.port), authority) == new
    assert count(broker, "ERROR") == 1


def test_a_revocation_list_and_the_dashboards_users_are_noticed(spawn, tmp_path):
    authority = certificates.write_all(tmp_path)
    block = listener("mtls", authority)
    block["tls"]["crl"] = str(authority.file("crl.pem"))
    broker = spawn(conf=f"dashboard: {{users-file: {tmp_path}/users.json}}", listeners=[("mtls", block)])
    first_login(broker)
    with noticed(broker, ("certificates read again",), ("users read again", "of=dashboard")):
        authority.revoke("client")
        dashboard_command("passwd", tmp_path / "users.json", "ops", stdin=PASSWORD)
    log_in(broker, "ops")
    context = authority.context("client", newest=ssl.TLSVersion.TLSv1_2)
    with broker.endpoint.connect() as made, pytest.raises(ssl.SSLError, match="REVOKED"):
        context.wrap_socket(made, server_hostname=broker.host)


def test_a_fifo_is_not_opened_again(spawn, tmp_path):
    authority = certificates.Authority(tmp_path)
    authority.issue_server()
    key = authority.file("server.key")
    text = key.read_text()
    key.unlink()
    os.mkfifo(key)
    threading.Thread(target=key.write_text, args=(text,), daemon=True).start()
    broker = spawn(listeners=[("tls", listener("tls", authority))])
    with noticed(broker, ("a changed file is not read", str(key))):
        authority.file("server.pem").touch()
    broker.stop()


@pytest.mark.full
def test_link_certificates_are_noticed_without_the_cluster_secret(tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("a secret of sixteen characters or more\n")
    authority = certificates.Authority(tmp_path)
    authority.issue_server()
    tls = {"ca-cert": str(authority.ca), "node-cert": f"{tmp_path}/server.pem", "node-key": f"{tmp_path}/server.key"}
    block = {"secret-file": str(secret), "tls": {**tls, "name": "localhost"}}
    cluster = Cluster(1, directory=tmp_path, at_once=True, cluster=block)
    try:
        (node,) = cluster.nodes
        with noticed(node, ("certificates read again", "of=cluster")):
            secret.write_text("too short\n")
            authority.issue_server()
        with noticed(node, ("stay as they were", "of=cluster")):
            node.reload()
    finally:
        cluster.kill()
