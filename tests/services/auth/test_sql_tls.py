# SPDX-License-Identifier: Apache-2.0
"""`sslmode` and `sslrootcert` mean what they mean to libpq, for both databases."""

import contextlib
import subprocess

import pytest

from harness import certificates
from harness.auth.deployment import ACCEPTED, UNAVAILABLE
from harness.auth.sources import SOURCES, each
from harness.broker import ExitedAtStart

servers = pytest.mark.parametrize("name", each("postgresql", "mariadb", "mysql"))


@pytest.fixture
def source(name, tmp_path):
    """A server of its own, whose certificate a test may change."""
    with contextlib.closing(SOURCES[name](tmp_path)) as source:
        source.put("ann", "pw", {})
        yield source


def openssl(directory, arguments):
    subprocess.run(["openssl", *arguments.split()], cwd=directory, check=True, capture_output=True)


@pytest.fixture
def connects(open_site, source):
    def attempt(mode, root=None, host="127.0.0.1", **env):
        keys = source.through(source.server.port, host=host, sslmode=mode, sslrootcert=root and str(root))
        site = open_site(source, keys, env={name: str(value) for name, value in env.items()})
        return {ACCEPTED: True, UNAVAILABLE: False}[site.login(("ann", "pw"))]

    return attempt


@servers
def test_only_the_named_authority_is_trusted(connects, source, name):
    authority = certificates.authority()
    right, wrong = authority.ca, authority.file("another-ca.pem")
    if name != "mysql":
        assert (connects("prefer"), connects("require")) == (True, False)
    source.server.use_certificate(authority.file("server.pem"), authority.file("server.key"))
    for mode in ("require", "verify-ca", "verify-full"):
        assert connects(mode, right, SSL_CERT_FILE=wrong), mode
        assert not connects(mode, wrong, SSL_CERT_FILE=right, PGSSLROOTCERT=right, PGSSLMODE="disable"), mode
    assert connects("require", SSL_CERT_FILE=wrong)
    assert [connects("verify-full", SSL_CERT_FILE=system) for system in (right, wrong)] == [True, False]
    if name == "postgresql":
        assert [connects(None, PGSSLMODE="verify-full", PGSSLROOTCERT=root) for root in (right, wrong)] == [True, False]
        (source.server.directory / "data/pg_hba.conf").write_text("local all all trust\nhostssl all all all scram-sha-256\n")
        source.server.use_certificate(authority.file("server.pem"), authority.file("server.key"))
        assert [connects("disable"), connects("allow"), connects(None, PGSSLMODE="disable")] == [False, True, True]


@pytest.mark.full
@servers
def test_certificates_as_the_manuals_of_the_databases_make_them(connects, source, tmp_path):
    request = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    openssl(tmp_path, f"{request} -x509 -subj /CN=localhost -keyout own.key -out own.pem")
    own = tmp_path / "own.pem"
    source.server.use_certificate(own, tmp_path / "own.key")
    assert [connects(mode, own) for mode in ("require", "verify-ca", "verify-full")] == [True, True, False]
    assert connects("verify-full", own, host="localhost")
    assert not connects("verify-ca", certificates.authority().ca)

    # without alternative names, as MySQL makes its own
    openssl(tmp_path, f"{request} -subj /CN=elsewhere -keyout signed.key -out signed.csr")
    (tmp_path / "extensions").write_text("basicConstraints = CA:FALSE")
    sign = "x509 -req -in signed.csr -CA own.pem -CAkey own.key -out signed.pem"
    openssl(tmp_path, f"{sign} -extfile extensions")
    source.server.use_certificate(tmp_path / "signed.pem", tmp_path / "signed.key")
    assert [connects("verify-ca", own), connects("verify-full", own)] == [True, False]
    assert not connects("verify-ca", SSL_CERT_FILE=own)

    # OpenSSL 3.0 makes this one in version 1
    openssl(tmp_path, sign)
    source.server.use_certificate(tmp_path / "signed.pem", tmp_path / "signed.key")
    assert connects("require")


def test_settings_that_verify_less_than_they_seem_to_are_named_at_start(open_site, sources, tmp_path):
    source, root = sources("postgresql"), str(certificates.authority().ca)

    def start(**keys):
        return open_site(source, source.through(source.server.port, **keys), env={"SSL_CERT_FILE": root}).broker

    start(sslmode="prefer", sslrootcert=root).await_line("the database is not verified")
    start(sslmode="verify-ca").await_line("verify-ca without sslrootcert")
    with pytest.raises(ExitedAtStart, match="absent.pem"):
        start(sslmode="require", sslrootcert=str(tmp_path / "absent.pem"))
