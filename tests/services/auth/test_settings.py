# SPDX-License-Identifier: Apache-2.0
"""The switches, the default addresses, and `--check`."""

import re
import subprocess

import pytest
import yaml

from harness import DEADLINE
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, may_publish
from harness.auth.sources import WRITE
from harness.broker import ROOT, binary
from harness.transport import listener

UNSEEN, NO_PREFIX_MATCH = "which this check cannot see", "prefix-match is not written"
NO_DOLLAR = "no longer grants topics that begin with $"


@pytest.fixture
def check(tmp_path):
    """Runs `--check` with a source's file of this text; returns the exit status and the report."""

    def run(kind, text, *flags, auth=None, listeners=None, more=None):
        (tmp_path / "source.yml").write_text(text)
        auth = {"way": 1, "datasource": kind, "conf-path": "source.yml", **(auth or {})}
        mqtt = {"mqtt": {"listeners": listeners}} if listeners else {}
        (tmp_path / "corqtt.yml").write_text(yaml.safe_dump({"auth": auth, **mqtt, **(more or {})}))
        command = [binary(), "--conf=corqtt.yml", "--check", *flags]
        done = subprocess.run(command, check=False, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE)
        return done.returncode, done.stdout

    return run


@pytest.mark.parametrize("name", ["redis", "mysql", "postgresql", "http", "file", "mosquitto", "jwt"])
def test_every_sample_passes_the_check_without_a_warning(check, tmp_path, name):
    text = (ROOT / f"configs/auth/{name}.yml").read_text()
    for file, contents in [("passwd", "ann:$6$AAAA$AAAA"), ("acl", "pattern a/%u"), ("jwt.secret", "x" * 32)]:
        (tmp_path / file).write_text(contents)
    kind = re.search(r"--auth-ds=(\w+)", text)[1]
    with_list = {"blacklist-path": str(ROOT / "configs/auth/blacklist.yml")}
    status, report = check(kind, re.sub(r"/etc/\w+/", "", text), auth=with_list)
    assert status == 0, report
    assert "auth-mode username, acl-mode username" in report
    of_source = [line for line in report.splitlines() if "source.yml:" in line]
    assert all(UNSEEN in line or NO_PREFIX_MATCH in line for line in of_source), report


def test_a_path_in_a_sources_file_may_begin_at_the_folder_of_the_settings(check, tmp_path):
    text = "secret-file: ${CORQTT_CONF_DIR}/secret\nrequire-tenant: true\naudience: mqtt"
    status, report = check("jwt", text)
    assert status == 1 and "secret-file: cannot use" in report and "unknown key" not in report
    (tmp_path / "secret").write_text("x" * 32)
    assert check("jwt", text)[0] == 0


TOKENS = "issuer: https://login.example\naudience: mqtt\n"


@pytest.mark.parametrize(("of_listener", "fails"), [({}, True), ({"require-tenant": True}, False)])
def test_a_tenant_that_a_certificate_may_lack_needs_require_tenant(check, of_listener, fails):
    auth = {"certificate-user": "cn", "certificate-tenant": "ou"}
    status, report = check("file", "users: {}", auth=auth, listeners=[listener("mtls") | of_listener])
    assert (status, "require-tenant is required" in report) == (fails, fails), report


@pytest.mark.parametrize(("transports", "warns"), [(["mtls"], False), (["mtls", "tcp"], True)])
def test_certificates_need_no_users(check, transports, warns):
    status, report = check("file", "users: {}", auth={"certificate-user": "cn"}, listeners=[listener(each) for each in transports])
    assert (status, "there are no users" in report) == (0, warns), report


def test_the_placeholder_of_another_broker_warns(check):
    status, report = check("jwt", TOKENS + "roles-claim: roles\nroles:\n  pump:\n    plant/${username}/#: 3")
    assert (status, "write %u for the user name" in report) == (0, True), report


@pytest.mark.parametrize(
    ("of_file", "of_listener", "warns"),
    [
        ("", {}, True),
        ("require-tenant: true", {}, False),
        ("require-tenant: false", {}, False),
        ("", {"require-tenant": True}, False),
        ("", {"tenant": "acme"}, False),
    ],
)
def test_a_tenant_claim_that_a_token_may_lack_warns(check, of_file, of_listener, warns):
    status, report = check("jwt", f"{TOKENS}tenant-claim: org\n{of_file}", listeners=[listener("tcp") | of_listener])
    assert (status, "lacks the claim is refused; set require-tenant: true, or false" in report) == (0, warns), report


@pytest.mark.parametrize(
    ("of_file", "of_listener", "rule", "chosen"),
    [
        ("auth-mode: clientid", {}, "a/%u", "%u"),
        ("auth-mode: username", {}, "a/%c", "%c"),
        ("auth-mode: username", {"auth": "clientid"}, "a/%u", "%u"),
        ("auth-mode: anonymous\nacl-mode: clientid", {}, "a/%u", "%u"),
        ("auth-mode: clientid", {}, "a/%c/%u", None),
        ("auth-mode: username", {"auth": "clientid"}, "a/%c", None),
    ],
)
def test_a_role_must_not_trust_a_name_that_the_token_does_not_prove(check, of_file, of_listener, rule, chosen):
    text = f"{TOKENS}{of_file}\nroles-claim: roles\nroles: {{sensor: {{{rule}: write}}}}"
    status, report = check("jwt", text, listeners=[listener("tcp") | of_listener])
    assert status == (1 if chosen else 0), report
    assert (f"the role sensor has the rule {rule}, but a client chooses {chosen} freely" in report) == bool(chosen)


def test_the_check_names_a_rule_for_delayed_topics(check):
    status, report = check("file", "acl: {'$delayed/#': deny, 'delayed/#': write}")
    assert status == 0 and report.count("has no effect") == 1, report
    assert 'for all users, the rule "$delayed/#" has no effect' in report


def test_the_check_names_the_rules_that_length_does_not_decide(check):
    text = "acl: {'office/#': read, +/+/key: deny, fleet/cmd: read}\nusers: {app: {password: x, acl: {fleet/cmd: readwrite}}}"
    status, report = check("file", text)
    assert status == 0 and report.count("wins over") == 1, report
    assert 'for all users, the deny rule "+/+/key" wins over the longer rule "office/#"' in report
    assert 'for the user app, its own rule "fleet/cmd" replaces the common rule' in report
    assert "wins over" not in check("file", "acl: {'#': deny, 'office/#': read, office/+/key: deny}")[1]


def test_the_check_names_every_user_who_gains_in_spite_of_a_common_grant(check):
    users = {f"backend-{number:02}": {"password": "x", "acl": {"#": "readwrite"}} for number in range(25)}
    others = {"reader": {"password": "x", "acl": {"#": "read"}}, "pump": {"password": "x", "acl": {"pumps/#": "write"}}}
    status, report = check("file", yaml.safe_dump({"users": users | others, "acl": {"config/#": "read", "$SYS/#": "read"}}))
    named = "\n".join(line for line in report.splitlines() if "who gain" in line)
    assert status == 0 and 'the common rule "config/#" no longer limits' in named, report
    assert all(name in named for name in users) and not any(word in named for word in (*others, "$SYS"))


def dollar_places(report):
    """Where the report says that a rule for `$` topics must go."""
    lines = re.findall(rf'for (.+), the rule "\S+" {re.escape(NO_DOLLAR)}', report)
    return sorted(place.removesuffix(" of the black and white list") for line in lines for place in line.split(", "))


ANN, OPS = "users: {ann: {password: x, acl: {'#': read}}}", "{username: ops, filters: {'#': read}}"
VIEWER, SYS = "roles: {viewer: {'#': read}}\n", "'$SYS/#': read"


@pytest.mark.parametrize(
    ("text", "entries", "places"),
    [
        (ANN, [], ["the user ann"]),
        ("users: {ann: {password: x, acl: {'+/state': write}}, bob: {password: x, acl: {'+/key': deny}}}", [], ["the user ann"]),
        (f"users: {{ann: {{password: x, acl: {{'#': read, {SYS}}}}}}}", [], []),
        (f"{ANN}\nacl: {{{SYS}}}", [], []),
        (f"{ANN}\nacl: {{'$SYS/#': deny}}", [], []),
        # neither of these says who gets the rest of $SYS
        (f"{ANN}\nacl: {{'$SYS/broker/clients/#': deny, '$share/g/#': read, '$tenants/#': read}}", [], ["the user ann"]),
        ("acl: {'#': read}\nusers: {bob: {password: x, acl: {b: write}}}", [], ["the top-level acl"]),
        (f"acl: {{'#': read}}\nusers: {{bob: {{password: x, acl: {{{SYS}}}}}}}", [], []),
        ("allow-anonymous: true\nanonymous-acl: {'#': read}", [], ["the rules of anonymous clients"]),
        (f"allow-anonymous: true\nanonymous-acl: {{'#': read, {SYS}}}", [], []),
        (VIEWER + "users: {bob: {password: x, roles: [viewer]}}", [], ["the role viewer"]),
        (VIEWER + f"users: {{bob: {{password: x, roles: [viewer], acl: {{{SYS}}}}}}}", [], []),
        (VIEWER + "users: {bob: {password: x}}", [], []),
        # a role's deny takes nothing from the user's own rules
        ("roles: {r: {a: read, '$SYS/#': deny}}\nusers: {ann: {password: x, roles: [r], acl: {'#': read}}}", [], ["the user ann"]),
        (ANN, ["{filters: {'$SYS/#': deny}}"], []),
        (ANN, [f"{{username: 'a*', filters: {{{SYS}}}}}"], []),
        (ANN, [f"{{username: ann, remote: 10.1.*, filters: {{{SYS}}}}}"], ["the user ann"]),
        (ANN, ["{username: ann}"], []),
        (ANN, ["{username: ann, filters: {'#': read}}"], ["line 2"]),
        ("users: {}", [OPS, f"{{username: ops, filters: {{{SYS}}}}}"], ["line 2"]),
        ("users: {}", [f"{{username: ops, filters: {{{SYS}}}}}", OPS], []),
        ("users: {}", [f"{{username: ops, filters: {{'#': read, {SYS}}}}}", OPS], []),
    ],
)
def test_the_check_names_a_leading_wildcard_while_its_clients_lose_dollar_topics(check, tmp_path, text, entries, places):
    (tmp_path / "list.yml").write_text("acl:\n" + "".join(f"- {entry}\n" for entry in entries))
    status, report = check("file", text, auth={"blacklist-path": "list.yml"})
    assert (status, dollar_places(report)) == (0, places), report


def test_the_common_rules_count_for_clients_without_an_account(check, tmp_path):
    (tmp_path / "list.yml").write_text("auth: [{username: kiosk, allow: true}]")
    for auth, places in (({}, []), ({"blacklist-path": "list.yml"}, ["the top-level acl"])):
        assert dollar_places(check("file", "acl: {'#': read}", auth=auth)[1]) == places


def test_the_check_advises_only_what_the_wildcard_gave_and_minds_the_features_in_use(check):
    def advised(rules, **more):
        report = check("file", yaml.safe_dump({"users": {"ann": {"password": "x", "acl": rules}}}), more=more)[1]
        return re.findall(r'"(\$\S+)": (\w+)', report)

    assert advised({"#": "read"}) == [("$SYS/#", "read")]
    assert advised({"#": "write"}) == [("$SYS/broker/connection/+/state", "write")]
    assert advised({"+/broker/uptime": "read"}) == [("$SYS/broker/uptime", "read")]
    statistics = {"#": "read", "$SYS/broker/#": "read"}
    assert advised(statistics) == []
    assert advised(statistics, events={"topics": True}) == [("$SYS/#", "read")]
    assert advised(statistics | {"$SYS/brokers/#": "read"}, events={"topics": True}) == []
    assert advised(statistics, mqtt={"options": {"sparkplug-aware": True}}) == [("$sparkplug/#", "read")]


@pytest.mark.parametrize(
    ("first", "second", "is_hidden"),
    [
        ("username: ops", "username: ops, client: a", True),
        ("client: 'van-*'", "client: 'van-1*'", True),
        ("remote: 10.0.0.0/8", "remote: '10.1.2.3:*'", True),
        ("username: ops, client: a", "username: ops", False),
        ("client: 'van-1*'", "client: 'van-*'", False),
        ("remote: '10.1.2.3:*'", "remote: 10.0.0.0/8", False),
    ],
)
def test_the_check_names_a_list_entry_that_an_earlier_one_hides(check, tmp_path, first, second, is_hidden):
    (tmp_path / "list.yml").write_text(f"acl:\n- {{{first}, filters: {{'#': read}}}}\n- {{{second}, filters: {{{SYS}}}}}")
    status, report = check("file", "users: {}", auth={"blacklist-path": "list.yml"})
    assert (status, "line 3 of the black and white list has no effect, because line 2" in report) == (0, is_hidden), report


@pytest.mark.parametrize(
    "text",
    [
        "users: {ann: {password: x, acl: {'a/#': read, '#': deny}}}",
        f"{ANN}\nprefix-match: true",
        f"{ANN}\nacl-mode: anonymous",
        "mosquitto-passwords: passwd",
        "mosquitto-passwords: passwd\nmosquitto-acl: acl",
    ],
)
def test_the_check_names_no_wildcard_that_keeps_its_meaning(check, tmp_path, text):
    (tmp_path / "passwd").write_text("ann:$6$AAAA$AAAA")
    (tmp_path / "acl").write_text("user ann\ntopic #")
    status, report = check("file", text)
    assert status == 0 and NO_DOLLAR not in report, report


@pytest.mark.parametrize("kind", ["redis", "mysql", "postgresql", "http", "jwt"])
def test_the_check_names_each_source_whose_rules_it_cannot_see(check, tmp_path, kind):
    (tmp_path / "jwt.secret").write_text("x" * 32)
    text = re.sub(r"/etc/\w+/", "", (ROOT / f"configs/auth/{kind}.yml").read_text())
    cases = {"": (True, kind != "jwt"), "prefix-match: false": (True, False), "prefix-match: true": (False, False)}
    for more, expected in cases.items():
        status, report = check(kind, f"{text}\n{more}")
        assert status == 0 and (UNSEEN in report and NO_DOLLAR in report, NO_PREFIX_MATCH in report) == expected, report


@pytest.mark.parametrize(
    ("text", "status", "said"),
    [
        ("auth: [{remote: '127.*.9.9:*', allow: true}]", 0, 'now matches as written, while in 0.7.0 it meant "127.*"'),
        ("auth: [{client: '*-stolen'}]", 0, '"*-stolen" now matches as written, while in 0.7.0 it matched no client'),
        ("auth: [{remote: 10.0.0.0/8}]", 0, 'remote "10.0.0.0/8" now matches as written'),
        ("acl: [{remote: 10.1.2.3}]", 0, 'remote "10.1.2.3" now matches as written'),
        ("auth: [{remote: '10.1.2.3:*', client: 'stolen-*'}]", 0, None),
        ("auth: [{remote: 'localhost:*', allow: true}]", 0, 'WARNING: list.yml:1: remote "localhost:*" can match no client'),
        ("auth: [{remote: 'localhost:*'}]", 1, 'remote "localhost:*" can match no client'),
        ("acl: [{remote: 10.1.2, filters: {a: deny}}]", 1, 'remote "10.1.2" can match no client'),
        ("auth: [{username: ann, password: top-secret, allow: true}]", 1, "the list checks no password"),
        ("users: {ann: {password: top-secret}}", 1, "the list has no users"),
    ],
)
def test_the_check_names_list_entries_that_change_or_cannot_work(check, tmp_path, text, status, said):
    (tmp_path / "list.yml").write_text(text)
    found, report = check("file", "users: {}", auth={"blacklist-path": "list.yml"})
    assert found == status and "top-secret" not in report, report
    assert said in report if said else "black and white list" not in report, report


@pytest.mark.parametrize(
    ("mode", "of_listener", "warns"), [("clientid", {}, True), ("username", {"auth": "clientid"}, True), ("username", {}, False)]
)
def test_the_check_says_that_a_login_by_client_id_gets_nothing_from_its_user_name(check, mode, of_listener, warns):
    modes, listeners = f"auth-mode: {mode}\nacl-mode: {mode}\n", [listener("tcp") | of_listener]
    status, report = check("file", modes + "acl: {'cp/%u/#': write}", listeners=listeners)
    assert (status, '%u grants nothing in the rule "cp/%u/#"' in report) == (0, warns), report
    assert ("%u in a rule grants it nothing" in check("redis", modes, listeners=listeners)[1]) == warns


@pytest.mark.parametrize(
    ("way", "address", "says"), [(1, "127.0.0.1:1883", True), (0, ":1883", True), (0, "127.0.0.1:1883", False)]
)
def test_the_check_says_when_a_local_script_needs_a_login(check, way, address, says):
    _, report = check("file", "users: {}", auth={"way": way}, listeners=[{"address": address}])
    assert ("every change over HTTP needs a login" in report) == says, report
    assert "--role=admin" in report and "dashboard.tokens-file" in report


def test_the_check_tells_a_broker_that_has_run_what_a_withdrawn_login_now_leaves(check, tmp_path):
    def named(**auth):
        report = check("file", "users: {}", "--storage-way=fjall", "--storage-path=store", auth=auth)[1]
        return [words in report for words in ("now drops its delayed messages", "is now published")]

    assert named() == [False, False]
    (tmp_path / "store").mkdir()
    assert (named(), named(way=0)) == ([True, True], [False, False])


@pytest.mark.parametrize(
    ("roles", "switches", "is_named"),
    [(["pump"], [False], True), ([], [True, False], True), ([], [False], False), (["pump"], [True], False)],
)
def test_the_check_names_reserved_ids_where_another_client_can_have_one(check, roles, switches, is_named):
    users = {"roles": {"pump": {"username-as-client-id": True}}, "users": {"pump-1": {"password": "x", "roles": roles}}}
    listeners = [listener("tcp") | {"username-as-client-id": switch} for switch in switches]
    status, report = check("file", yaml.safe_dump(users), listeners=listeners)
    assert (status, "now reserves the names" in report) == (0, is_named), report


def test_a_role_that_only_denies_warns(check):
    status, report = check("jwt", f"{TOKENS}roles-claim: roles\nroles:\n  barred: {{'#': deny}}")
    assert status == 0 and "source.yml:5: the role barred has only deny rules" in report


@pytest.mark.parametrize(
    ("kind", "text", "way", "address"),
    [
        ("redis", "auth-mode: 2\nacl-mode: 2", 1, ":1883"),
        ("file", "", 2, ":1883"),
        ("redis", "auth-mode: 0\nacl-mode: 1", 1, "127.0.0.1:1883"),
        ("file", "auth-mode: 0", 1, "127.0.0.1:1883"),
        ("redis", "auth-mode: 1", 0, "127.0.0.1:1883"),
    ],
)
def test_an_unnamed_listener_leaves_loopback_only_if_logins_are_checked(check, kind, text, way, address):
    _, report = check(kind, text, auth={"way": way})
    assert f"listener: tcp {address}\n" in report
    assert "http: 127.0.0.1:8080\n" in report


@pytest.mark.parametrize(
    ("kind", "text", "problem"),
    [
        ("redis", "auth-mode: 3", "source.yml:1: auth-mode: expected"),
        ("redis", "auth-mode: 1\npassword-hash: 9", "source.yml:2: password-hash: expected"),
        ("redis", "auth_mode: 1", "the nearest known key is auth-mode"),
        ("redis", "redis-options: {addr: 'redis://:top-secret@[bad'}", "redis-options.addr: expected"),
        ("mysql", "dsn: {schema: a, login-name: b}\npassword-hash: 1", 'source.yml:2: unknown key "password-hash"'),
        ("postgresql", "dsn: {login-password: top-secret}", "dsn.schema: is required"),
        ("http", "auth-mode: 1\nauth-url: ftp://a:top-secret@b", "source.yml:2: auth-url: expected"),
        ("http", "auth-url: https://a\ntls-ca: absent.pem", "absent.pem"),
        ("jwt", "issuer: https://login.example/{tenantid}/v2.0\naudience: a", "source.yml:1: issuer: no token has that issuer"),
        ("jwt", "secret-file: corqtt.yml", "or to [] if any audience will do"),
        ("jwt", "issuer: http://localhost:9\naudience: []", "audience is required with keys that are fetched"),
        ("jwt", "secret-file: corqtt.yml\naudience: a\nissuer:", "issuer has no value"),
        ("jwt", "secret-file: corqtt.yml\naudience: a\ntenant-claim: ''", "tenant-claim has no value"),
        ("jwt", "issuer: a", "exactly one of secret-file"),
        ("jwt", "issuer: http://localhost:9", "audience is required"),
        ("jwt", "issuer: http://localhost:9/.well-known/openid-configuration\naudience: a", "issuer: remove /.well-known"),
        ("jwt", "secret-file: corqtt.yml\naudience-claim: azp", "audience-claim needs audience"),
        ("jwt", "issuer: http://login.example\naudience: a", "source.yml:1: issuer: expected a URL with https://"),
        ("jwt", "jwks-url: https://a:top-secret@login.example\naudience: a", "source.yml:1: jwks-url: expected a URL"),
        ("jwt", "jwks-url: http://localhost:9\naudience: a\nbearer-token-file: top-secret", "source.yml:3: bearer-token-file"),
        ("jwt", "secret-file: corqtt.yml\nroles: {a: {b: read}}", "roles-claim: is required"),
        ("jwt", "secret-file: top-secret", "source.yml:1: secret-file: cannot use"),
        ("file", "users: {ann: {acl: {a: reed}}}", "users.ann.acl.a: expected 0 (deny)"),
        ("file", "mosquitto-passwords: absent", "cannot read absent"),
        ("file", "mosquitto-acl: corqtt.yml", "corqtt.yml:1: expected a line that begins with user"),
    ],
)
def test_a_bad_file_is_named_with_line_and_key(check, kind, text, problem):
    status, report = check(kind, text)
    assert status == 1 and problem in report, report
    assert "top-secret" not in report


def test_mixed_modes_are_warned_of(check):
    status, report = check("redis", "auth-mode: 1\nacl-mode: 2\n")
    assert status == 0 and "auth-mode and acl-mode differ" in report


def test_way_0_reads_neither_source_nor_list(check):
    assert check("redis", "not: [yaml", auth={"way": 0, "blacklist-path": "absent.yml"})[0] == 0


@pytest.mark.parametrize("way", [0, 1])
def test_a_listener_has_its_own_auth(open_site, way):
    listeners = [("tcp", {**listener("tcp"), **own}) for own in ({"auth": 0}, {"auth": 2}, {})]
    site = open_site(auth={"way": way}, listeners=listeners, blacklist={"acl": [{"filters": {"#": 0}}]})
    _, by_client_id, default = site.broker.endpoints
    ann = site.user({"a": WRITE})
    assert may_publish(site.connect(("anybody", "")), "any")
    assert site.login(("anybody", ann.password), ann.name, endpoint=by_client_id) == ACCEPTED
    assert site.login(ann, endpoint=by_client_id) == BAD_LOGIN
    assert site.login(ann, endpoint=default) == ACCEPTED
    assert site.login((ann.name, "wrong"), endpoint=default) == (BAD_LOGIN if way else ACCEPTED)
