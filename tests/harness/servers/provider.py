# SPDX-License-Identifier: Apache-2.0
"""An identity provider that publishes its keys, and can do so badly. The suite auth also has Keycloak."""

import json
import time

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from harness.auth.sources import Settings
from harness.servers.service import Reply, Service

DISCOVERY, KEYS = "/.well-known/openid-configuration", "/keys"
SECRET = "s3cret" * 11


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


def public(key, key_id):
    return {**jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True), "kid": key_id}


class Provider(Service):
    """Publishes the keys whose ids are in `published`. `replies` replace its own, by path."""

    def __init__(self, tls=None):
        super().__init__(tls)
        self.issuer = self.url("")
        self.keys, self.published, self.replies, self.bearer = {}, ["first"], {}, None

    def key(self, key_id):
        return self.keys.setdefault(key_id, new_key())

    def reply(self, request):
        if self.bearer and request.headers["Authorization"] != f"Bearer {self.bearer}":
            return Reply(401)
        # a copy, since the test's thread changes the list
        published = list(self.published)
        documents = {
            DISCOVERY: {"issuer": self.issuer, "jwks_uri": self.url(KEYS)},
            KEYS: {"keys": [public(self.key(key_id), key_id) for key_id in published]},
        }
        return self.replies.get(request.path) or Reply(200, json.dumps(documents[request.path]))

    def source(self, *, discovery=True):
        keys = {} if discovery else {"jwks-url": self.url(KEYS)}
        return Settings("jwt", {"issuer": self.issuer, "audience": "mqtt", **keys})

    def user(self, key_id="first", headers=None, **claims):
        claims = {"iss": self.issuer, "aud": "mqtt", "acl": {"#": 3}, **claims}
        return "ann", token(self.key(key_id), "ES256", {"kid": key_id, **(headers or {})}, **claims)


def token(key=SECRET, algorithm="HS256", headers=None, **claims):
    claims = {"sub": "ann", "exp": int(time.time()) + 3600, **claims}
    return jwt.encode({name: value for name, value in claims.items() if value is not None}, key, algorithm, headers)
