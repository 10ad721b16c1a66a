# SPDX-License-Identifier: Apache-2.0
"""The manual's example for service accounts, with a real API server of Kubernetes."""

import contextlib
import json
import os
import subprocess
import urllib.request
from pathlib import Path

import pytest
import yaml

from harness import DEADLINE, V5, Deadline, certificates
from harness.auth.deployment import BAD_LOGIN
from harness.auth.sources import Settings
from harness.manual.examples import Examples
from harness.ports import free_ports
from harness.transport import LOOPBACK
from harness.wire import SUBACK, Wire, subscribe

pytestmark = [pytest.mark.full, pytest.mark.kubernetes, pytest.mark.timeout(900)]
PROGRAM = os.environ.get("CORQTT_TEST_KUBE_APISERVER")
ADMIN_TOKEN = "of-the-administrator"


class ApiServer(contextlib.ExitStack):
    def start(self, directory):
        client, peer, port = (f"{LOOPBACK}:{port}" for port in free_ports(3))
        self.url, authority = f"https://{port}", certificates.authority()
        (directory / "tokens.csv").write_text(f"{ADMIN_TOKEN},admin,admin,system:masters\n")
        etcd = [f"--{flag}-client-urls=http://{client}" for flag in ("listen", "advertise")]
        etcd += [f"--listen-peer-urls=http://{peer}", "--unsafe-no-fsync"]
        flags = {
            "etcd-servers": f"http://{client}",
            "bind-address": LOOPBACK,
            "advertise-address": LOOPBACK,
            "endpoint-reconciler-type": "none",
            "secure-port": port.split(":")[1],
            "service-cluster-ip-range": "10.96.0.0/24",
            "tls-cert-file": authority.file("server.pem"),
            "tls-private-key-file": authority.file("server.key"),
            "token-auth-file": "tokens.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": self.url,
            "service-account-key-file": authority.file("client.pem"),
            "service-account-signing-key-file": authority.file("client.key"),
        }
        log = directory / "log"
        for command in ([Path(PROGRAM).with_name("etcd"), *etcd], [PROGRAM, *(f"--{flag}={to}" for flag, to in flags.items())]):
            output = self.enter_context(log.open("a"))
            process = self.enter_context(subprocess.Popen(command, cwd=directory, stdout=output, stderr=output))
            self.callback(process.kill)
        deadline = Deadline("the API server is ready", DEADLINE * 20)
        while True:
            assert process.poll() is None, log.read_text()
            with contextlib.suppress(OSError):
                return self.request("/readyz")
            deadline.pause()

    def request(self, path, body=None):
        headers = {"Authorization": f"Bearer {ADMIN_TOKEN}", "Content-Type": "application/json"}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=DEADLINE * 2, context=certificates.authority().context()) as answer:
            return answer.read()

    def account(self, namespace, audience):
        """Creates a namespace with a service account. Returns that account's user name and a token."""
        self.request("/api/v1/namespaces", {"metadata": {"name": namespace}})
        accounts = f"/api/v1/namespaces/{namespace}/serviceaccounts"
        self.request(accounts, {"metadata": {"name": "app"}})
        answer = json.loads(self.request(f"{accounts}/app/token", {"spec": {"audiences": [audience]}}))
        return f"system:serviceaccount:{namespace}:app", answer["status"]["token"]


@pytest.mark.skipif(not PROGRAM or not Path(PROGRAM).exists(), reason="CORQTT_TEST_KUBE_APISERVER does not name kube-apiserver")
def test_a_pods_namespace_selects_its_rules(open_site, tmp_path):
    with ApiServer() as server:
        server.start(tmp_path)
        own = server.account("broker", server.url)
        (tmp_path / "token").write_text(own[1])
        (tmp_path / "ca.crt").write_bytes(certificates.authority().ca.read_bytes())
        (block,) = Examples("auth-sources.md")["Kubernetes service accounts"]
        block = block.replace("https://kubernetes.default.svc.cluster.local", server.url)
        block = block.replace("/var/run/secrets/kubernetes.io/serviceaccount", str(tmp_path))
        site = open_site(Settings("jwt", yaml.safe_load(block.text)))
        for namespace, may_read in (("billing", True), ("shop", False)):
            name, token = server.account(namespace, "mqtt")
            with contextlib.closing(Wire(site.broker, V5)) as wire:
                wire.connect(username=name, password=token.encode())
                wire.send(subscribe(V5, 1, ("meters/#", 0)))
                assert (wire.expect(SUBACK).codes == [0]) == may_read
        assert site.login(own) == BAD_LOGIN
