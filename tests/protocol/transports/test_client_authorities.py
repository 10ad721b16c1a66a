# SPDX-License-Identifier: Apache-2.0
"""What each kind of certificate in a listener's `ca-cert` vouches for."""

import contextlib
import ssl

import pytest
from cryptography import x509

from harness import V5, unique
from harness.certificates import Authority, constraints, key_usage
from harness.openssl import version_1
from harness.transport import LOOPBACK, listener
from harness.wire import Wire, connect


@pytest.fixture
def site(tmp_path, spawn):
    """site(*names) starts a broker that has these certificates in `ca-cert`."""
    server = Authority(tmp_path)
    server.issue_server()

    def start(*names):
        block = listener("mtls", server)
        block["tls"]["ca-cert"] = str(server.join("clients", *names))
        broker = spawn(listeners=[("mtls", block)], level="info")

        def admits(client):
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                opened = server.context(client).wrap_socket(broker.endpoint.connect(), server_hostname=LOOPBACK)
                with contextlib.closing(Wire(None, V5, opened)) as wire:
                    wire.send(connect(V5, unique("c")))
                    return wire.receive() is not None
            return False

        return broker, admits

    return start


def test_a_certificate_that_is_no_ca_vouches_only_for_itself(site, tmp_path):
    root = Authority(tmp_path, "root", "root")
    devices = {
        "pinned": {"extensions": [constraints(ca=False)]},
        "pinned-bare": {"extensions": []},
        "issued": {"extensions": [constraints(ca=False)], "issuer": root},
        "issued-bare": {"extensions": [], "issuer": root},
    }
    for name, options in devices.items():
        device = Authority(tmp_path, name, name, **options)
        device.issue_client(f"by-{name}")
        Authority(tmp_path, f"ca-by-{name}", f"ca-by-{name}", issuer=device).issue_client(f"below-{name}")
        device.join(f"below-{name}", f"below-{name}", f"ca-by-{name}")
    Authority(tmp_path, "pinned", "namesake", extensions=[constraints(ca=False)])
    broker, admits = site("root", *devices)
    clients = [*(prefix + name for prefix in ("", "by-", "below-") for name in devices), "namesake"]
    assert [client for client in clients if admits(client)] == list(devices)
    broker.await_line("its issuer in ca-cert is no CA")


def test_old_roots_without_constraints_are_cas(site, tmp_path):
    Authority(tmp_path, "first", "first").issue_client("of-first")
    version_1(tmp_path, "first")
    Authority(tmp_path, "usage", "usage", extensions=[key_usage(signs=True)]).issue_client("of-usage")
    _, admits = site("first", "usage")
    assert admits("of-first") and admits("of-usage")


@pytest.mark.full
def test_a_path_length_is_obeyed(site, tmp_path):
    root = Authority(tmp_path, "root", "root", extensions=[constraints(path_length=1)])
    issuing = Authority(tmp_path, "issuing", "issuing", issuer=root)
    issuing.issue_client("device")
    Authority(tmp_path, "below", "below", issuer=issuing).issue_client("deep")
    root.join("device", "device", "root", "issuing")
    root.join("deep", "deep", "below", "issuing")
    for names in (["root"], ["root", "issuing"]):
        broker, admits = site(*names)
        assert admits("device") and not admits("deep")
        broker.await_line("longer than the pathlen")


@pytest.mark.full
def test_the_log_names_a_critical_extension(site, tmp_path):
    policies = x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier("2.23.140.1.2.1"), None)])
    Authority(tmp_path, "device", "device", issuer=Authority(tmp_path, "root", "root"), extensions=[policies])
    broker, admits = site("root")
    assert not admits("device")
    broker.await_line("its extension certificatePolicies is critical")
