# SPDX-License-Identifier: Apache-2.0
"""Certificates that only the command `openssl` makes."""

import ssl
import subprocess

from cryptography import x509

from . import DEADLINE


def openssl(folder, line):
    subprocess.run(["openssl", *line.split()], cwd=folder, check=True, capture_output=True, timeout=DEADLINE * 4)


def version_1(folder, name):
    """Rewrites a certificate without its version and extensions. Newer OpenSSL no longer makes such ones."""

    def split(der):
        """The elements of a DER sequence."""

        def extent(data):
            count = data[1] & 0x7F if data[1] & 0x80 else 0
            return 2 + count, int.from_bytes(data[2 : 2 + count], "big") if count else data[1]

        rest = der[extent(der)[0] :]
        while rest:
            yield rest[: sum(extent(rest))]
            rest = rest[sum(extent(rest)) :]

    def join(elements):
        body = b"".join(elements)
        return b"\x30" + (b"\x82" + len(body).to_bytes(2, "big") if len(body) > 255 else bytes([0x81, len(body)])) + body

    path = folder / f"{name}.pem"
    signed, *signature = split(ssl.PEM_cert_to_DER_cert(path.read_text()))
    path.write_text(ssl.DER_cert_to_PEM_cert(join([join(list(split(signed))[1:-1]), *signature])))


def distribution_point(uri):
    names = uri and [x509.UniformResourceIdentifier(uri)]
    flags = {"only_contains_ca_certs": False, "indirect_crl": False, "only_contains_attribute_certs": False}
    return x509.IssuingDistributionPoint(names, None, only_contains_user_certs=True, only_some_reasons=None, **flags)
