# SPDX-License-Identifier: Apache-2.0
"""Tokens that PyJWT has made."""

import itertools
import json
import time

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, DENY, WRITE, Settings
from harness.broker import ExitedAtStart
from harness.client import Will
from harness.servers.provider import SECRET, token
from harness.transport import listener
from harness.waiting import await_fact

MAXIMUM_CONNECT_TIME = 0xA0


@pytest.fixture
def jwt_site(open_site, tmp_path):
    def start(more=None, key="secret-file", contents=SECRET + "\r\n", **options):
        (tmp_path / key).write_bytes(contents.encode())
        return open_site(Settings("jwt", {key: str(tmp_path / key), "audience": []}), more, **options)

    return start


def test_only_a_valid_token_of_this_user_logs_in(jwt_site):
    site = jwt_site({"issuer": "login", "audience": "mqtt"})
    good, now = {"iss": "login", "aud": ["web", "mqtt"]}, int(time.time())
    assert site.login(("ann", token(**good))) == ACCEPTED
    assert site.login(("ann", token(algorithm="HS512", nbf=now - 5, exp=2**63, **good))) == ACCEPTED
    changes = [{"sub": "bob"}, {"exp": now - 1}, {"nbf": now + 600}, {"iss": "other"}, {"aud": "web"}, {"key": "x" * 64}]
    changes += [{claim: None} for claim in ("sub", "exp", "iss", "aud")] + [{"key": None, "algorithm": "none"}]
    for change in changes:
        assert site.login(("ann", token(**{**good, **change}))) == BAD_LOGIN, change
    for password in (None, "", "a.b.c", token(**good)[:-2]):
        assert site.login(("ann", password)) == BAD_LOGIN
    assert "eyJ" not in "".join(site.broker.lines)


def test_a_refusal_names_the_tokens_issuer_or_algorithm(jwt_site):
    site = jwt_site({"issuer": "login"})
    assert "elsewhere" in site.cause(("ann", token(iss="elsewhere")))[1]
    _, line = site.cause(("ann", token(ec.generate_private_key(ec.SECP521R1()), "ES512", iss="login")))
    assert "ES512" in line and "is not supported" in line


def test_a_header_with_a_critical_extension_and_a_list_as_issuer_are_refused(jwt_site):
    site = jwt_site({"issuer": "login"})
    reason, line = site.cause(("ann", token(headers={"crit": ["bound"], "bound": True}, iss="login")))
    assert reason == BAD_LOGIN and "has crit" in line
    listed = jwt.api_jws.encode(b'{"sub": "ann", "exp": 9999999999, "iss": ["login"]}', SECRET, "HS256")
    reason, line = site.cause(("ann", listed))
    assert reason == BAD_LOGIN and "no valid claim iss" in line


def test_the_list_gives_a_certificates_user_rules_beside_tokens(jwt_site):
    rules = {"acl": [{"username": "client", "filters": {"own": "readwrite"}}]}
    site = jwt_site(auth={"certificate-user": "cn"}, blacklist=rules, listeners=[("mtls", listener("mtls"))])
    client = site.connect(("ignored", "ignored"))
    assert (may_publish(client, "own"), may_publish(client, "other")) == (True, False)


def test_any_audience_will_do_only_if_the_file_says_so(jwt_site):
    assert jwt_site({"audience": []}).login(("ann", token(aud="web"))) == ACCEPTED
    for empty in (None, "", [""]):
        with pytest.raises(ExitedAtStart, match="audience has no value"):
            jwt_site({"audience": empty})


def test_claims_are_read_as_issuers_write_them(jwt_site):
    site = jwt_site({"audience": "mqtt"})

    def login(name="ann", **claims):
        return site.login((name, token(**{"aud": "mqtt", **claims})))

    # fractions from 0 to 0.9 come up within a second
    end = time.time() + 1
    while (now := time.time()) < end:
        assert (login(nbf=now), login(nbf=int(now)), login(exp=now - 0.001)) == (ACCEPTED, ACCEPTED, BAD_LOGIN)
    assert login(exp=now + 60.5, iat=now, aud=["web", "mqtt"]) == ACCEPTED
    assert [login(name, sub=42) for name in ("42", "042", "42.0")] == [ACCEPTED, BAD_LOGIN, BAD_LOGIN]


def test_the_issuers_clock_may_be_ahead_but_no_token_outlasts_its_exp(jwt_site):
    site = jwt_site()
    assert site.login(("ann", token(nbf=time.time() + 29, iat=time.time() + 29))) == ACCEPTED
    assert site.login(("ann", token(exp=time.time() - 0.001))) == BAD_LOGIN
    reason, line = site.cause(("ann", token(nbf=time.time() + 60)))
    assert reason == BAD_LOGIN and "ahead of the broker's clock" in line


# On a broker of its own, since only ten refusals a second get a line in the log.
def test_a_claim_of_the_wrong_type_is_named_in_the_log(jwt_site):
    site = jwt_site({"audience": "mqtt"})
    for claim, value in [("nbf", "soon"), ("exp", "9999999999"), ("sub", True), ("aud", 5)]:
        reason, line = site.cause(("ann", token(**{"aud": "mqtt", claim: value})))
        assert reason == BAD_LOGIN and f"no valid claim {claim}" in line


def test_a_claim_is_found_by_its_path_and_a_flat_one_wins(jwt_site):
    site = jwt_site({"user-claim": "example.com.device.id", "acl-claim": "iot.acl", "audience": ["mqtt", "broker"]})
    nested = {"example.com": {"device": {"id": "pump"}}, "iot": {"acl": {"a": WRITE}}, "aud": "broker"}
    flat = {"iot.acl": json.dumps({"b": WRITE})}
    for claims, allowed in ((nested, [True, False]), (nested | flat, [False, True]), (nested | {"iot": {}}, [False, False])):
        client = site.connect(("pump", token(**claims)))
        assert [may_publish(client, topic) for topic in "ab"] == allowed
    for change in ({"example.com.device.id": "other"}, {"aud": "web"}):
        assert site.login(("pump", token(**nested | change))) == BAD_LOGIN


def test_a_claim_that_cannot_be_read_refuses_the_login_and_is_named(jwt_site):
    site = jwt_site({"tenant-claim": "iot.tenant", "roles-claim": "groups"})
    cases = [("acl", {"acl": value}) for value in (["#"], {"#": "3"}, "{not JSON", "3")]
    cases += [("iot.tenant", {"iot": value}) for value in ("acme", {"tenant": ["acme", "bolt"]}, {"tenant": []})]
    for claim, claims in [*cases, ("groups", {"groups": [1]}), ("groups", {"groups": {"admin": False}})]:
        reason, line = site.cause(("ann", token(**claims)))
        assert reason == NOT_AUTHORIZED and f"claim {claim} cannot be read" in line, claims


def test_roles_select_rules_of_the_file_and_follow_its_changes(jwt_site):
    roles = {"reader": {"plant/#": "read"}, "writer": {"plant/#": "write"}, "guest": {"plant/#": "deny"}}
    site = jwt_site({"roles-claim": "realm.roles", "roles": roles})

    def connect(roles, **claims):
        return site.connect(("ann", token(realm={"roles": roles}, **claims)))

    both = connect(["reader", "writer", "unknown"], acl={"own": WRITE})
    both.subscribe("plant/in")
    others = [connect(roles) for roles in ("writer", "reader writer", "guest", [])]
    assert [may_publish(client, "plant/a") for client in (both, *others)] == [True, True, False, False, False]
    site.file.write_text(site.file.read_text().replace("plant/#: write", "office/#: write"))
    site.reload()
    await_fact(lambda: may_publish(both, "office/a"), "the new rule applies")
    assert [may_publish(both, topic) for topic in ("plant/a", "own")] == [False, True]


ROLES = {
    "sensor": {"plant/%u/#": "write"},
    "operator": {"plant/#": "readwrite"},
    "viewer": {"plant/pump/#": "read"},
    "discreet": {"plant/#": "readwrite", "plant/key": "deny"},
    "confined": {"#": "deny", "plant/#": "read"},
    "careful": {"#": "readwrite", "+/pump/a": "read"},
}


def test_a_client_may_do_what_one_of_its_roles_allows(jwt_site):
    site = jwt_site({"roles-claim": "roles", "roles": ROLES})

    def allowed(*roles, **claims):
        client = site.connect(("ann", token(roles=roles, **claims)))
        return [topic for topic in topics if may_publish(client, topic)]

    topics = ["plant/ann/a", "plant/pump/a", "plant/key", "office"]
    alone = {role: allowed(role) for role in ROLES}
    assert (alone["sensor"], alone["discreet"], alone["viewer"]) == (topics[:1], topics[:2], [])
    for one, other in itertools.combinations(ROLES, 2):
        assert set(allowed(one, other)) == {*alone[one], *alone[other]}, (one, other)
    assert allowed("sensor", acl={"office": BOTH, "plant/#": DENY}) == ["plant/ann/a", "office"]


def test_a_subscriber_gets_what_one_of_its_roles_may_read(jwt_site):
    site = jwt_site({"roles-claim": "roles", "roles": ROLES | {"keeper": {"plant/key": "read"}}})
    publisher = site.connect(("ann", token(roles="operator")))
    for roles, first in ((["sensor", "discreet"], "plant/a"), (["keeper", "discreet"], "plant/key")):
        subscriber = site.connect(("ann", token(roles=roles)))
        assert list(subscriber.subscribe("plant/#")) == [0]
        assert may_publish(publisher, "plant/key") and may_publish(publisher, "plant/a")
        assert subscriber.receive().topic == first


def test_the_keys_of_an_object_are_roles(jwt_site):
    claim, grants = "urn:zitadel:iam:org:project:roles", {"sensor": {"2077": "acme.example.com"}}
    site = jwt_site({"roles-claim": claim, "roles": ROLES})
    for value in (grants, [grants]):
        client = site.connect(("ann", token(**{claim: value})))
        assert [may_publish(client, topic) for topic in ("plant/ann/a", "plant/bob/a")] == [True, False]


def test_a_reload_gives_no_client_a_role_with_a_name_that_it_has_not_proved(jwt_site):
    site = jwt_site({"auth-mode": 2, "roles-claim": "roles", "roles": {"sensor": {"plant/%c/#": "write"}}})
    client = site.connect(("bob", token(roles="sensor")), "ann")
    text = site.file.read_text().replace("%c", "%u")
    site.file.write_text(text)
    assert "a client chooses %u freely" in site.reload()
    assert [may_publish(client, f"plant/{name}/a") for name in ("ann", "bob")] == [True, False]
    site.file.write_text(text.replace("auth-mode: 2", "auth-mode: 1"))
    site.reload()
    assert client.await_closed() == NOT_AUTHORIZED


def test_a_token_for_a_client_id_gets_nothing_from_the_user_name(jwt_site):
    site = jwt_site({"auth-mode": 2})
    client = site.connect(("cp2", token(sub="cp1", acl={"cp/%u/#": WRITE, "own/%c": WRITE})), "cp1")
    assert [may_publish(client, topic) for topic in ("cp/cp2/a", "own/cp1")] == [False, True]


def test_an_access_token_with_scopes_and_without_aud(jwt_site):
    site = jwt_site({"audience": "app", "audience-claim": "client_id", "roles-claim": "scope", "roles": ROLES})
    assert may_publish(site.connect(("ann", token(client_id="app", scope="openid sensor"))), "plant/ann/a")
    for claims, cause in (({"client_id": "shop"}, "its claim client_id is shop"), ({}, "no valid claim client_id")):
        reason, line = site.cause(("ann", token(aud="app", **claims)))
        assert reason == BAD_LOGIN and cause in line


@pytest.mark.parametrize(
    ("claims", "cause"),
    [
        ({"groups": ["Sensor"]}, "Sensor"),
        ({}, "check roles-claim"),
        ({"_claim_names": {"groups": "src1"}}, "too many groups"),
        ({"hasgroups": True}, "too many groups"),
    ],
)
def test_the_log_says_why_a_token_has_no_rules(jwt_site, claims, cause):
    site = jwt_site({"roles-claim": "groups", "roles": ROLES})
    assert site.login(("ann", token(**claims))) == ACCEPTED
    site.broker.await_line("a token has no rules", cause)


def test_a_deny_that_cannot_be_read_fails_closed(jwt_site):
    site = jwt_site()
    for deny in ({"door/# ": DENY}, {"door#": DENY}, {"door/#": None}):
        assert not may_publish(site.connect(("ann", token(acl={"#": BOTH, **deny}))), "door/open"), deny
    twice = b'{"sub": "ann", "exp": 9999999999, "acl": {"#": 3, "door/#": 0, "door/#": 3}}'
    client = site.connect(("ann", jwt.api_jws.encode(twice, SECRET, "HS256")))
    assert (may_publish(client, "door/open"), may_publish(client, "hall")) == (False, True)


def test_a_secret_that_an_editor_saved_as_utf_16(open_site, tmp_path):
    (tmp_path / "secret").write_text(SECRET + "\r\n", encoding="utf-16")
    assert open_site(Settings("jwt", {"secret-file": str(tmp_path / "secret"), "audience": []})).login(("ann", token())) == ACCEPTED


def test_a_secret_with_an_empty_line_behind_it_warns(jwt_site):
    site = jwt_site(contents=SECRET + "\n\n")
    site.broker.await_line("the secret ends with blanks or empty lines")
    assert site.login(("ann", token(SECRET + "\n"))) == ACCEPTED


def test_the_rules_are_in_the_token_and_outlast_a_reload(jwt_site):
    site = jwt_site({"auth-mode": 2, "user-claim": "device", "acl-claim": "topics"}, blacklist={})
    client = site.connect(("any", token(device="d1", topics={"devices/%c/#": WRITE})), "d1")
    assert (may_publish(client, "devices/d1/a"), may_publish(client, "devices/d2/a")) == (True, False)
    assert not may_publish(site.connect(("any", token(device="d2")), "d2"), "t")

    site.list.write_text(json.dumps({"acl": [{"filters": {"devices/+/closed": DENY}}]}))
    site.reload()
    await_fact(lambda: not may_publish(client, "devices/d1/closed"), "the list applies")
    assert may_publish(client, "devices/d1/a")


def test_the_connection_ends_with_its_will_when_the_token_expires(jwt_site):
    site, lifetime = jwt_site(), 2
    watcher = site.connect(("ann", token(acl={"#": BOTH})))
    watcher.subscribe("gone")
    while True:
        expires = int(time.time()) + lifetime
        client = site.client(("ann", token(exp=expires, acl={"gone": WRITE})))
        client.start_connect(will=Will("gone"))
        client.loop.until(lambda client=client: client.connack, "CONNACK")
        if client.connack[1] == ACCEPTED:
            break
        # only a machine that is too slow for this lifetime may refuse it
        assert time.time() >= expires
        lifetime *= 2
    assert client.await_closed() == MAXIMUM_CONNECT_TIME
    assert time.time() > expires - 0.1
    assert watcher.receive().topic == "gone"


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


@pytest.mark.parametrize("of_key", ["Ed25519", "EdDSA"])
def test_ed25519_is_another_name_of_eddsa(jwt_site, of_key):
    key, signer = KEYS["EdDSA"](), jwt.PyJWS()
    signer.register_algorithm("Ed25519", jwt.algorithms.OKPAlgorithm())
    public = {**jwt.algorithms.OKPAlgorithm.to_jwk(key.public_key(), as_dict=True), "alg": of_key}
    site = jwt_site(key="jwks-file", contents=json.dumps({"keys": [public]}))
    claims = b'{"sub": "ann", "exp": 9999999999}'
    signers = [(key, "Ed25519"), (key, "EdDSA"), (KEYS["EdDSA"](), "Ed25519")]
    assert [site.login(("ann", signer.encode(claims, *each))) for each in signers] == [ACCEPTED, ACCEPTED, BAD_LOGIN]


@pytest.mark.filterwarnings("ignore:.*RSA key")
def test_an_rsa_key_of_1024_bits_works_as_in_earlier_releases(jwt_site):
    spki = serialization.PublicFormat.SubjectPublicKeyInfo
    short = rsa.generate_private_key(65537, 1024)
    site = jwt_site(key="public-key", contents=short.public_key().public_bytes(serialization.Encoding.PEM, spki).decode())
    for algorithm in ("RS256", "RS384", "PS256"):
        assert site.login(("ann", token(short, algorithm))) == ACCEPTED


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


def test_a_key_set_as_issuers_publish_it(jwt_site):
    signing, encrypting = KEYS["RS256"](), KEYS["RS256"]()
    own, other = (jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), as_dict=True) for key in (signing, encrypting))
    del other["key_ops"]
    p521 = jwt.algorithms.ECAlgorithm.to_jwk(ec.generate_private_key(ec.SECP521R1()).public_key(), as_dict=True)
    keys = [
        *({**other, **mark} for mark in ({"use": "enc"}, {"alg": "RSA-OAEP"}, {"key_ops": ["wrapKey"]})),
        {**p521, "kid": "large"},
        {**own, "n": own["n"] + "==", "use": "sig", "x5c": "not a list", "issuer": "https://login.example.com"},
    ]
    site = jwt_site(key="jwks-file", contents=json.dumps({"keys": keys}))
    assert [site.login(("ann", token(key, "RS256"))) for key in (signing, encrypting)] == [ACCEPTED, BAD_LOGIN]
    [warning] = [line for line in list(site.broker.lines) if "of jwks-file" in line]
    assert "key 4" in warning and "large" in warning
