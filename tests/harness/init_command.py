# SPDX-License-Identifier: Apache-2.0
"""`corqtt init`, and the files that it writes."""

import subprocess

from cryptography import x509

from .backup import corqtt


def init(*words, status=0):
    return corqtt("init", *words, status=status).decode()


def files(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def names(certificate):
    found = x509.load_pem_x509_certificate(certificate).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return [str(name.value) for name in found.value]


def verify(site, node):
    chain = site / node / "server.pem"
    subprocess.run(
        ["openssl", "verify", "-purpose", "sslserver", "-CAfile", site / "ca.pem", "-untrusted", chain, chain], check=True
    )
