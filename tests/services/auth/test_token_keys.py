# SPDX-License-Identifier: Apache-2.0
"""Keys that are fetched from an identity provider, and keys that are withdrawn."""

import base64
import contextlib
import json
import ssl
import threading
import time

import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric import ec

from harness import DEADLINE, V5, certificates
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, UNAVAILABLE, killed, may_publish, outcome
from harness.auth.sources import Settings, UsersFile, settings_with
from harness.backup import Operator
from harness.broker import ROOT, ExitedAtStart
from harness.client import Will
from harness.cluster import get
from harness.ctl import Ctl
from harness.login import bearer, dashboard_command
from harness.servers.provider import DISCOVERY, KEYS, SECRET, Provider, public, token
from harness.servers.service import Reply
from harness.transport import listener
from harness.waiting import await_fact
from harness.wire import CONNACK, Wire, connect

STALE = "corqtt_auth_stale_key_sets"
HOUR = 3600
AGE_MAX = 7 * 24 * HOUR


@pytest.fixture
def provider():
    with contextlib.closing(Provider()) as running:
        yield running


@pytest.fixture
def watched(open_site, tmp_path):
    """As `open_site`, with a store that outlasts the broker. `site.status()` is the result of `corqtt ctl status`."""
    (tmp_path / "token").write_text(dashboard_command("token", tmp_path / "tokens", "test", "--role=admin"))

    def start(source, more=None):
        dashboard = {"tokens-file": str(tmp_path / "tokens")}
        site = open_site(source, more, dashboard=dashboard, arguments=[f"--storage-path={tmp_path}/store"])
        ctl = Ctl(tmp_path, "--url=http://{}:{}".format(*site.broker.http), f"--token-file={tmp_path}/token")
        site.status = lambda: ctl.run("status", status=None)
        return site

    return start


@contextlib.contextmanager
def silent(provider):
    """The provider answers only afterwards."""
    ended, reply = threading.Event(), provider.reply
    provider.reply = lambda request: (ended.wait(DEADLINE * 4), reply(request))[1]
    try:
        yield
    finally:
        ended.set()


def await_ready(broker):
    await_fact(lambda: get(broker, "/readyz")[0] == 200, "the node is ready")


def lacks_keys(broker):
    status, answer = get(broker, "/readyz")
    return status == 503 and "no keys" in str(answer)


@pytest.mark.parametrize("discovery", [True, False], ids=["discovery", "jwks-url"])
def test_a_new_key_works_at_its_first_login(open_site, provider, discovery):
    site = open_site(provider.source(discovery=discovery))
    logins = [provider.user(), provider.user(aud="web"), provider.user("unknown", iss="https://other.example")]
    assert [site.login(user) for user in logins] == [ACCEPTED, BAD_LOGIN, BAD_LOGIN]
    assert [request.path for request in provider.requests] == [DISCOVERY] * discovery + [KEYS]
    provider.published.append("second")
    assert site.login(provider.user("second")) == ACCEPTED


def test_a_provider_may_write_its_issuer_in_two_ways_as_google_does(open_site, provider):
    bare = provider.issuer.removeprefix("http://")
    site = open_site(provider.source(), {"issuer": [bare, provider.issuer]})
    assert [site.login(provider.user(iss=each)) for each in (provider.issuer, bare, "other")] == [ACCEPTED, ACCEPTED, BAD_LOGIN]


@pytest.mark.parametrize("key_id", ["only", None])
def test_a_key_that_replaces_another_under_the_same_id_works_at_its_first_login(open_site, provider, key_id):
    def publish(name):
        provider.replies[KEYS] = Reply(200, json.dumps({"keys": [public(provider.key(name), key_id)]}))

    def user(name):
        return "ann", token(provider.key(name), "ES256", key_id and {"kid": key_id}, iss=provider.issuer, aud="mqtt")

    publish("old")
    site = open_site(provider.source(discovery=False))
    client = site.connect(user("old"))
    publish("new")
    assert [site.login(user(name)) for name in ("new", "old")] == [ACCEPTED, BAD_LOGIN]
    assert client.await_closed() == NOT_AUTHORIZED


def test_only_a_token_that_a_new_key_could_verify_waits_for_the_provider(open_site, provider):
    site = open_site(provider.source(discovery=False))
    assert site.login(provider.user()) == ACCEPTED
    with contextlib.closing(Wire(site.broker, V5)) as forged:
        with silent(provider):
            forged.send(connect(V5, "c", username="ann", password=provider.user("other", {"kid": "first"})[1].encode()))
            await_fact(lambda: len(provider.requests) == 2, "the wrong signature causes a fetch")
            assert site.login(provider.user()) == ACCEPTED
            assert site.login(provider.user(exp=1)) == BAD_LOGIN
            assert site.login(provider.user("other", {"kid": "first"}, iss="https://other.example")) == BAD_LOGIN
            assert site.login(("ann", token(iss=provider.issuer, aud="mqtt"))) == BAD_LOGIN
        assert forged.expect(CONNACK).reason == BAD_LOGIN


def test_a_node_is_not_ready_until_it_has_keys(open_site, provider):
    provider.replies[KEYS] = Reply(503)
    with silent(provider):
        site = open_site(provider.source(discovery=False))
        await_fact(lambda: lacks_keys(site.broker), "the start is over, and only the keys are missing")
    assert site.login(provider.user()) == UNAVAILABLE
    assert lacks_keys(site.broker)
    provider.replies.clear()
    assert site.login(provider.user()) == ACCEPTED
    await_ready(site.broker)


OTHER_LOGINS = {
    "anonymous": {"more": {"allow-anonymous": True}},
    "white list": {"blacklist": {"auth": [{"username": "ann", "allow": True}]}},
    "open listener": {"listeners": [("tcp", listener("tcp")), ("tcp", listener("tcp") | {"auth": "anonymous"})]},
}


@pytest.mark.parametrize("options", OTHER_LOGINS.values(), ids=OTHER_LOGINS)
def test_a_node_without_keys_is_ready_if_it_admits_clients_without_a_token(open_site, provider, options):
    provider.replies[KEYS] = Reply(503)
    site = open_site(provider.source(), **options)
    await_ready(site.broker)


def test_a_node_without_keys_is_ready_if_it_has_another_source(spawn, provider, tmp_path):
    provider.replies[KEYS] = Reply(503)
    users = UsersFile()
    users.put("service", "x", {})
    sources = settings_with(tmp_path, people=("jwt", provider.source().settings), services=("file", users.settings))
    broker = spawn(conf=yaml.safe_dump(sources))
    await_ready(broker)


def test_no_key_or_url_is_taken_from_a_token_and_no_secret_from_a_set(open_site, provider):
    with contextlib.closing(Provider()) as other:
        secret = {"kty": "oct", "kid": "shared", "k": base64.urlsafe_b64encode(SECRET.encode()).decode()}
        provider.replies[KEYS] = Reply(200, json.dumps({"keys": [secret, public(provider.key("first"), "first")]}))
        site = open_site(provider.source(discovery=False))
        other.published = ["own"]
        headers = {"jku": other.url(KEYS), "x5u": other.url(KEYS), "jwk": public(other.key("own"), "own")}
        assert site.login(other.user("own", headers, iss=provider.issuer)) == BAD_LOGIN
        assert site.login(("ann", token(headers={"kid": "shared"}, iss=provider.issuer, aud="mqtt"))) == BAD_LOGIN
        assert site.login(provider.user()) == ACCEPTED
        assert other.requests == []


@pytest.mark.parametrize("acl_mode", [1, 0])
def test_a_key_that_the_provider_withdraws_ends_only_its_clients(open_site, provider, acl_mode):
    provider.published.append("second")
    site = open_site(provider.source(discovery=False), {"refresh-interval": "1s", "acl-mode": acl_mode})
    leaked, other = (site.connect(provider.user(key_id)) for key_id in ("first", "second"))
    assert may_publish(leaked, "a")
    provider.published.remove("first")
    assert leaked.await_closed() == NOT_AUTHORIZED
    site.broker.await_line("the key that signed its token was withdrawn")
    assert may_publish(other, "a")


def test_a_withdrawn_key_discards_the_will_and_a_ban_does_not(open_site, provider, tmp_path):
    operator = Operator(tmp_path)
    provider.published.append("leaked")
    site = open_site(provider.source(discovery=False), dashboard=operator.settings["dashboard"])
    watcher = site.connect(provider.user())
    watcher.subscribe("gone/#")
    leaked = site.client(provider.user("leaked")).connect(will=Will("gone/leaked"))
    site.client(provider.user(), "banned").connect(will=Will("gone/banned"))
    provider.published.remove("leaked")
    site.reload()
    assert leaked.await_closed() == NOT_AUTHORIZED
    bearer(site.broker, operator.token).post("/api/v1/bans", {"kind": "client_id", "value": "banned"})
    assert watcher.receive().topic == "gone/banned"
    assert watcher.fence(watcher) == []


def test_a_key_that_is_taken_out_of_a_file_ends_only_its_clients(open_site, provider, tmp_path):
    def write(**keys):
        (tmp_path / "keys").write_text(json.dumps({"keys": [public(provider.key(key), key_id) for key_id, key in keys.items()]}))

    write(first="first", second="second")
    site = open_site(Settings("jwt", {"jwks-file": str(tmp_path / "keys"), "audience": []}))
    leaked, other = (site.connect(provider.user(key_id)) for key_id in ("first", "second"))
    # its replacement has the same id
    write(first="third", second="second")
    site.reload()
    assert leaked.await_closed() == NOT_AUTHORIZED
    assert may_publish(other, "a")


def test_clients_stay_when_a_reload_moves_their_key_from_a_file_to_a_url(open_site, provider, tmp_path):
    (tmp_path / "keys").write_text(json.dumps({"keys": [public(provider.key(each), each) for each in ("first", "gone")]}))
    site = open_site(Settings("jwt", {"jwks-file": str(tmp_path / "keys"), "audience": []}))
    kept, gone = (site.connect(provider.user(key_id)) for key_id in ("first", "gone"))
    site.file.write_text(yaml.safe_dump(provider.source().settings))
    site.reload()
    assert gone.await_closed() == NOT_AUTHORIZED
    assert may_publish(kept, "a")


def test_a_new_url_that_fails_is_an_outage_and_its_first_set_decides(open_site, provider):
    provider.published.append("gone")
    site = open_site(provider.source())
    kept, gone = (site.connect(provider.user(key_id)) for key_id in ("first", "gone"))
    provider.replies[KEYS] = Reply(404)
    site.file.write_text(yaml.safe_dump(provider.source(discovery=False).settings))
    site.reload()
    site.broker.await_line("cannot fetch the key set", "connected clients stay")
    assert site.login(provider.user()) == UNAVAILABLE
    assert may_publish(kept, "a") and may_publish(gone, "a")
    provider.published.remove("gone")
    provider.replies.clear()
    assert site.login(provider.user()) == ACCEPTED
    assert gone.await_closed() == NOT_AUTHORIZED
    assert may_publish(kept, "a")


def test_any_issuer_will_do_with_a_url_only_if_the_file_says_so(open_site, provider):
    source = Settings("jwt", {"jwks-url": provider.url(KEYS), "audience": "mqtt"})
    with pytest.raises(ExitedAtStart, match=r"jwks-url needs issuer.*or to \[\] if any issuer will do"):
        open_site(source)
    assert open_site(source, {"issuer": []}).login(provider.user(iss="other")) == ACCEPTED


def test_a_source_beside_another_needs_its_issuer(spawn, provider, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    fetching, other = provider.source(discovery=False).settings, ("jwt", {"secret-file": str(tmp_path / "secret"), "audience": []})
    provider.replies[KEYS] = Reply(503)
    broker = spawn(conf=yaml.safe_dump(settings_with(tmp_path, first=("jwt", fetching), second=other)))
    with contextlib.closing(Wire(broker, V5)) as wire:
        wire.send(connect(V5, "c", username="ann", password=token().encode()))
        assert wire.expect(CONNACK).reason == ACCEPTED
    fetching["issuer"] = []
    conf = yaml.safe_dump(settings_with(tmp_path, first=("jwt", fetching), second=other))
    broker.reload()
    broker.await_line("jwks-url needs issuer")
    with pytest.raises(ExitedAtStart, match="jwks-url needs issuer"):
        spawn(conf=conf)


@pytest.mark.full
def test_discovery_and_the_key_set_each_have_the_whole_timeout(open_site, provider):
    reply = provider.reply
    provider.reply = lambda request: (time.sleep(5), reply(request))[1]
    assert open_site(provider.source(), {"timeout": "9s"}).login(provider.user()) == ACCEPTED


BAD_ANSWERS = {
    "empty": Reply(200, '{"keys": []}'),
    "a page": Reply(200, "<html>"),
    "an error": Reply(503, '{"keys": []}'),
    "a redirect": Reply(302, headers={"Location": DISCOVERY}),
    "too large": Reply(200, " " * 2**20 + "{}"),
}


@pytest.mark.parametrize("answer", BAD_ANSWERS.values(), ids=BAD_ANSWERS)
def test_a_bad_answer_is_an_outage(open_site, provider, answer):
    site = open_site(provider.source(discovery=False))
    client = site.connect(provider.user())
    provider.replies[KEYS] = answer
    assert [site.login(provider.user(key_id)) for key_id in ("second", "first")] == [UNAVAILABLE, ACCEPTED]
    assert may_publish(client, "a")
    assert site.broker.metric(STALE) == 1
    provider.replies.clear()
    site.reload()
    await_fact(lambda: site.broker.metric(STALE) == 0, "the set is current")


def test_the_last_good_set_outlasts_a_restart_and_status_says_that_it_is_stale(watched, provider, tmp_path):
    site = watched(provider.source())
    assert site.login(provider.user()) == ACCEPTED
    await_fact((tmp_path / "store/token-keys-default.json").exists, "the set is stored")
    assert "key set" not in site.status().stdout
    site.broker.stop()
    with killed(provider):
        site = watched(provider.source())
        assert site.login(provider.user()) == ACCEPTED
        await_fact(lambda: "is stale" in site.status().stdout, "status names the stale set")
        assert site.status().returncode == 1
        await_ready(site.broker)
        site.broker.stop()
        # the stored set is of another URL
        site = watched(provider.source(discovery=False))
        assert site.login(provider.user()) == UNAVAILABLE
        assert "no token is admitted" in site.status().stdout


def store_fixture(provider, tmp_path, version, age=0):
    """Returns the stored file. The fixture's key is the one with the private value 1."""
    provider.keys["first"] = ec.derive_private_key(1, ec.SECP256R1())
    text = (ROOT / f"tests/services/auth/token-keys-format-{version}.json").read_text()
    file = tmp_path / "store/token-keys-default.json"
    file.parent.mkdir()
    file.write_text(text.replace("http://127.0.0.1:8443", provider.issuer).replace("1799000000", str(int(time.time() - age))))
    return file


def stored_age(file):
    return time.time() - json.loads(file.read_text()).get("fetched", 0)


def test_a_stored_set_of_format_1_is_read_and_ages_from_then_on(watched, provider, tmp_path):
    file = store_fixture(provider, tmp_path, 1)
    with killed(provider):
        assert watched(provider.source()).login(provider.user()) == ACCEPTED
        await_fact(lambda: stored_age(file) < HOUR, "the set has a time")


def test_a_restart_does_not_make_a_stored_set_younger(watched, provider, tmp_path):
    file = store_fixture(provider, tmp_path, 2, AGE_MAX - 24 * HOUR)
    with killed(provider):
        site = watched(provider.source())
        assert site.login(provider.user()) == ACCEPTED
        await_fact(lambda: "in 24 h its keys will admit no token" in site.status().stdout, "status says what is left")
        assert site.broker.metric(STALE) == 1 and stored_age(file) >= AGE_MAX - 24 * HOUR
    site.reload()
    await_fact(lambda: stored_age(file) < HOUR, "the same set is stored with its new time")


def test_a_stored_set_that_is_too_old_admits_nobody(watched, provider, tmp_path):
    store_fixture(provider, tmp_path, 2, AGE_MAX)
    with killed(provider):
        site = watched(provider.source())
        assert site.login(provider.user()) == UNAVAILABLE
        site.broker.await_line("the key set is too old")
        assert lacks_keys(site.broker)
    assert site.login(provider.user()) == ACCEPTED
    await_ready(site.broker)


@pytest.mark.full
def test_a_set_that_grows_too_old_admits_nobody_and_ends_no_connection(watched, provider, tmp_path):
    store_fixture(provider, tmp_path, 2, AGE_MAX - DEADLINE)
    with killed(provider):
        site = watched(provider.source())
        client = site.connect(provider.user())
        await_fact(lambda: lacks_keys(site.broker), "the set is too old", DEADLINE + 20)
        assert site.login(provider.user()) == UNAVAILABLE
        assert may_publish(client, "a")


@pytest.mark.parametrize(
    ("document", "cause"),
    [
        ({"issuer": "https://other.example"}, "set issuer to exactly that"),
        ({"issuer": "https://login.example/{tenantid}/v2.0"}, "your organization's tenant id in place of {tenantid}"),
        ({"jwks_uri": "ftp://localhost/keys"}, "has no jwks_uri with https://"),
    ],
)
def test_a_discovery_document_that_cannot_be_trusted_gives_no_keys(open_site, provider, document, cause):
    provider.replies[DISCOVERY] = Reply(200, json.dumps({"issuer": provider.issuer, "jwks_uri": provider.url(KEYS), **document}))
    open_site(provider.source()).broker.await_line("cannot fetch the key set", cause)
    assert KEYS not in [request.path for request in provider.requests]


def test_tls_is_verified_and_the_bearer_token_is_read_for_each_request(open_site, tmp_path):
    authority, tls = certificates.authority(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(authority.file("server.pem"), authority.file("server.key"))
    with contextlib.closing(Provider(tls)) as provider:
        distrustful = open_site(provider.source(), {"tls-ca": str(authority.file("another-ca.pem"))})
        assert distrustful.login(provider.user()) == UNAVAILABLE
        distrustful.broker.await_line("cannot fetch the key set", "set tls-ca")
        assert provider.requests == []
        provider.bearer, file = "one", tmp_path / "bearer"
        file.write_text("one\n")
        site = open_site(provider.source(), {"tls-ca": str(authority.ca), "bearer-token-file": str(file)})
        assert site.login(provider.user()) == ACCEPTED
        provider.bearer, provider.published = "two", ["first", "second"]
        file.write_text("two")
        assert site.login(provider.user("second")) == ACCEPTED


@pytest.mark.full
@pytest.mark.parametrize("case", ["unknown ids", "unknown ids in an outage", "wrong signatures"])
def test_ten_thousand_unknown_keys_in_a_minute_cause_at_most_twenty_requests(open_site, provider, case):
    is_failing = "outage" in case
    key_ids = ("first" if case == "wrong signatures" else f"unknown-{number}" for number in range(10_000))
    tokens = [provider.user("other", {"kid": key_id})[1].encode() for key_id in key_ids]
    times, reply = [], provider.reply
    provider.reply = lambda request: (times.append(time.monotonic()), reply(request))[1]
    site = open_site(provider.source(), level="info")
    assert site.login(provider.user()) == ACCEPTED
    if is_failing:
        provider.replies[KEYS] = Reply(503)
    began, waiting, reasons = time.monotonic(), [], set()
    for step in range(100):
        time.sleep(max(0, began + step * 0.6 - time.monotonic()))
        for number in range(step * 100, step * 100 + 100):
            waiting.append(Wire(site.broker, V5))
            waiting[-1].send(connect(V5, f"c{number}", username="ann", password=tokens[number]))
        assert site.login(provider.user()) == ACCEPTED
        while len(waiting) > (0 if step == 99 else 1500):
            with contextlib.closing(waiting.pop(0)) as wire:
                reasons.add(outcome(wire))
    most = max(sum(start <= at <= start + 60 for at in times) for start in times)
    print(f"{case}: 10,000 tokens in {time.monotonic() - began:.0f} s, at most {most} requests in a minute")
    assert reasons == {UNAVAILABLE if is_failing else BAD_LOGIN}
    assert most <= 20
