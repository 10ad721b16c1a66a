# SPDX-License-Identifier: Apache-2.0
"""Tokens that PyJWT has made."""

import json
import time

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from auth.deployment import ACCEPTED, BAD_LOGIN, eventually, may_publish
from auth.sources import DENY, WRITE, Settings

SECRET = "s3cret" * 11
MAXIMUM_CONNECT_TIME = 0xA0


def token(key=SECRET, algorithm="HS256", headers=None, **claims):
    claims = {"sub": "ann", "exp": int(time.time()) + 3600, **claims}
    return jwt.encode({name: value for name, value in claims.items() if value is not None}, key, algorithm, headers)


@pytest.fixture
def jwt_site(open_site, tmp_path):
    def start(more=None, key="secret-file", contents=SECRET + "\r\n", **options):
        (tmp_path / key).write_bytes(contents.encode())
        return open_site(Settings("jwt", {key: str(tmp_path / key)}), more, **options)

    return start


def test_only_a_valid_token_of_this_user_logs_in(jwt_site):
    site = jwt_site({"issuer": "login", "audience": "mqtt"})
    good, now = {"iss": "login", "aud": ["web", "mqtt"]}, int(time.time())
    assert site.login(("ann", token(**good))) == ACCEPTED
    assert site.login(("ann", token(algorithm="HS512", nbf=now - 5, exp=2**63, **good))) == ACCEPTED
    changes = [{"sub": "bob"}, {"exp": now - 1}, {"nbf": now + 50}, {"iss": "other"}, {"aud": "web"}, {"key": "x" * 64}]
    changes += [{claim: None} for claim in ("sub", "exp", "iss", "aud")] + [{"key": None, "algorithm": "none"}]
    for change in changes:
        assert site.login(("ann", token(**{**good, **change}))) == BAD_LOGIN, change
    for password in (None, "", "a.b.c", token(**good)[:-2]):
        assert site.login(("ann", password)) == BAD_LOGIN
    assert "eyJ" not in "".join(site.broker.lines)


def test_the_rules_are_in_the_token_and_outlast_a_reload(jwt_site):
    site = jwt_site({"auth-mode": 2, "user-claim": "device", "acl-claim": "topics"}, blacklist={})
    client = site.connect(("any", token(device="d1", topics={"devices/%c/#": WRITE})), "d1")
    assert (may_publish(client, "devices/d1/a"), may_publish(client, "devices/d2/a")) == (True, False)
    for topics in (None, ["#"], {"#": "3"}):
        assert not may_publish(site.connect(("any", token(device="d2", topics=topics)), "d2"), "t")

    site.list.write_text(json.dumps({"acl": [{"filters": {"devices/+/closed": DENY}}]}))
    site.reload()
    eventually(lambda: not may_publish(client, "devices/d1/closed"), "the list applies")
    assert may_publish(client, "devices/d1/a")


def test_the_connection_ends_when_the_token_expires(jwt_site):
    site, lifetime = jwt_site(), 2
    while True:
        expires = int(time.time()) + lifetime
        client = site.client(("ann", token(exp=expires)))
        client.start_connect()
        client.loop.until(lambda client=client: client.connack, "CONNACK")
        if client.connack[1] == ACCEPTED:
            break
        # only a machine that is too slow for this lifetime may refuse it
        assert time.time() >= expires
        lifetime *= 2
    assert client.await_closed() == MAXIMUM_CONNECT_TIME
    assert time.time() > expires - 0.1


KEYS = {
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "ES384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}


@pytest.mark.filterwarnings("ignore:.*HMAC key")
@pytest.mark.parametrize("algorithm", KEYS)
def test_a_public_key_limits_the_algorithm(jwt_site, algorithm):
    key = KEYS[algorithm]()
    pem = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    site = jwt_site(key="public-key", contents=pem.decode())
    assert site.login(("ann", token(key, algorithm))) == ACCEPTED
    assert site.login(("ann", token(KEYS[algorithm](), algorithm))) == BAD_LOGIN
    reason, line = site.cause(("ann", token()))
    assert reason == BAD_LOGIN and "no key fits the token's algorithm" in line


def test_a_key_set_is_searched_by_key_id_and_read_again_at_sighup(jwt_site, tmp_path):
    old, new = KEYS["ES256"](), KEYS["ES256"]()

    def key_set(**keys):
        public = [{**jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True), "kid": id} for id, key in keys.items()]
        return json.dumps({"keys": [{"kty": "unknown"}, *public]})

    def login(key, key_id):
        return site.login(("ann", token(key, "ES256", key_id and {"kid": key_id})))

    site = jwt_site(key="jwks-file", contents=key_set(old=old, new=new))
    assert [login(old, "old"), login(new, "new"), login(new, None), login(new, "old")] == [ACCEPTED] * 3 + [BAD_LOGIN]
    (tmp_path / "jwks-file").write_text(key_set(new=new))
    site.reload()
    assert [login(old, "old"), login(new, "new")] == [BAD_LOGIN, ACCEPTED]
