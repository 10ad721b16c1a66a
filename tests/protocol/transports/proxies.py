# SPDX-License-Identifier: Apache-2.0
"""The manual's examples for nginx and HAProxy, in front of one broker."""

import contextlib
import os
import re
import shutil
import socket
import subprocess

from harness import Deadline
from harness.broker import ROOT
from harness.manual.examples import Examples
from harness.ports import free_ports
from harness.transport import LOOPBACK, Endpoint

NGINX = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {
        listen 127.0.0.1:PORT;
        LOCATION
    }
}
"""


@contextlib.contextmanager
def running(name, *arguments, is_up):
    program = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    assert program, f"{name} is not installed"
    with subprocess.Popen([program, *arguments]) as process:
        try:
            deadline = Deadline(f"{name} listens")
            while not is_up():
                assert process.poll() is None, f"{name} has ended"
                deadline.pause()
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def nginx_with(folder, location):
    """Yields its port."""
    (port,) = free_ports(1)
    (folder / "nginx.conf").write_text(NGINX.replace("PORT", str(port)).replace("LOCATION", location))
    with running("nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr", is_up=(folder / "nginx.pid").exists):
        yield port


@contextlib.contextmanager
def nginx(folder, broker):
    """Yields where its clients connect."""
    (block,) = Examples("load-balancer.md")["proxy_pass"]
    with nginx_with(folder, block.replace("127.0.0.1:1882", broker.endpoint.url_host).text) as port:
        yield Endpoint("ws", LOOPBACK, port)


@contextlib.contextmanager
def haproxy(folder, broker, *, host=LOOPBACK, authority=None, bind_options="", change=str):
    """configs/haproxy.cfg after `change`. With `authority` it ends TLS, as the manual shows. Yields where its clients connect."""
    (port,) = free_ports(1)
    text = (ROOT / "configs/haproxy.cfg").read_text()
    if authority:
        (block,) = Examples("load-balancer.md")["send-proxy-v2-ssl-cn"]
        for line in block.text.replace("/etc/haproxy", str(folder)).splitlines():
            text, count = re.subn(rf"(?m)^ +{line.split()[0]} .*", f"    {line}", text)
            assert count == 1
        files = {"server.pem": ["server.pem", "server.key"], "clients-ca.pem": ["ca.pem"], "revoked.pem": ["crl.pem"]}
        for name, parts in files.items():
            (folder / name).write_text("".join(authority.file(part).read_text() for part in parts))
    text = re.sub(r"bind :8883(.*)", rf"bind {host}:{port}\1 {bind_options}", text)
    text = re.sub(r" check-ssl ca-file \S+|.*server c0[23] .*", "", text)
    text = text.replace("10.0.0.1:8883 port 8080", f"{broker.endpoint.url_host} port {broker.http[1]}")
    (folder / "haproxy.cfg").write_text(change(text))

    def is_up():
        with socket.socket() as probe:
            return probe.connect_ex((host, port)) == 0

    with running("haproxy", "-db", "-q", "-n", "100", "-f", folder / "haproxy.cfg", is_up=is_up):
        yield Endpoint("tls" if authority else "tcp", host, port)


@contextlib.contextmanager
def haproxy_with_probed_port(folder, broker, host=LOOPBACK):
    """Yields the shipped port, and the manual's port for clients without a keep-alive."""
    (port,) = free_ports(1)
    (block,) = Examples("internals/connections.md")["frontend mqtt-probed"]
    # before the shipped port, so that it is bound when that one answers
    frontend = block.replace(":8884", f"{host}:{port}").text
    with haproxy(folder, broker, host=host, change=lambda text: text.replace("listen mqtt", f"{frontend}\nlisten mqtt")) as front:
        yield front, Endpoint("tcp", host, port)
