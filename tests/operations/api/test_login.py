# SPDX-License-Identifier: Apache-2.0
"""Who may use the HTTP interface: logins, tokens, roles, the loopback exception and HTTPS."""

import contextlib
import http.client
import json
import random
import re
import stat
import subprocess
import time

import jwt
import pytest
import yaml

from harness import DEADLINE
from harness.broker import SpawnedBroker, binary
from harness.certificates import Authority
from harness.cluster import Cluster
from harness.faults.power import Power
from harness.http import Api
from harness.login import PASSWORD, bearer, dashboard_command, first_login, initial_password_file, log_in, try_login
from harness.transport import listener
from harness.waiting import until

ROLES = ("admin", "viewer", "metrics")
KEY = b"0123456789abcdef0123456789abcdef\n"
ALLOWED_ORIGIN = "https://tools.example"
SESSION, CHANGE_PASSWORD = "/dashboard/session", "/dashboard/profile/password"
PUBLIC = {"/healthz", "/readyz", "/dashboard/login", "/dashboard/logout"}
ADMIN_ONLY = ("/api/v1/traces", "/api/v1/client/queue", "/api/v1/dashboard/users", "/api/v1/backup", "/api/v1/dead-letters")
ADMIN_ONLY += ("/api/v1/group/backlog", "/api/v1/delayed")
PROXIED = {"X-Forwarded-For": "192.0.2.7"}


@contextlib.contextmanager
def running(dashboard, **options):
    broker = SpawnedBroker(conf=yaml.safe_dump({"dashboard": dashboard}), **options)
    try:
        yield broker
    finally:
        broker.stop()


def reload(broker, subject="users"):
    mark = broker.log_mark()
    broker.reload()
    return broker.await_line(subject, "of=", since=mark)


def status(api, path=SESSION, method="GET", **options):
    return api.request(method, path, **options).status


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """A `dashboard` block with a user and a token of each role, and the tokens."""
    directory = tmp_path_factory.mktemp("login")
    users, tokens, key = directory / "users.json", directory / "tokens", directory / "key"
    dashboard_command("passwd", users, "admin", stdin=PASSWORD)
    (entry,) = json.loads(users.read_text())
    entries = [{**entry, "username": role, "role": role} for role in (*ROLES, "wizard")]
    entries += [{**entry, "username": "guessed"}, {**entry, "username": "locked", "locked_until": 2**40}]
    users.write_bytes(("\ufeff" + json.dumps(entries, indent=1).replace("\n", "\r\n")).encode())
    key.write_bytes(KEY)
    block = {"users-file": str(users), "tokens-file": str(tokens), "secret-file": str(key)}
    return block, {role: dashboard_command("token", tokens, f"{role}-job", f"--role={role}") for role in ROLES}


@pytest.fixture(scope="module")
def guarded(files):
    with running({**files[0], "require-login": True, "allowed-origins": [ALLOWED_ORIGIN]}) as broker:
        yield broker


def may(role, method, path):
    """The contract's rule, written without the broker's table."""
    if role == "metrics":
        return path in ("/metrics", "/mqtt/stats") or "/stat/" in path
    return role == "admin" or (method == "GET" and not path.startswith(ADMIN_ONLY)) or path == CHANGE_PASSWORD


def test_every_route_judges_anonymous_callers_and_each_role(guarded, files):
    callers = {role: bearer(guarded, token) for role, token in files[1].items()}
    paths = callers["admin"].get("/openapi.json")["paths"]
    routes = [(method.upper(), path) for path, item in paths.items() for method in item if path not in PUBLIC]
    assert len(routes) > 25
    for method, pattern in routes:
        path = re.sub(r"\{\w+\}", "x", pattern)
        assert status(Api(guarded), path, method) == 401, (method, path)
        for role, api in callers.items():
            got = status(api, path, method)
            assert got not in (401, 405), f"{method} {pattern} has no row of permissions"
            assert (got != 403) == may(role, method, pattern), (role, method, path, got)


@pytest.mark.parametrize("mqtt", ["with logins", "on all interfaces"])
def test_a_local_caller_changes_nothing_without_a_login_unless_mqtt_is_open(files, tmp_path, mqtt):
    (tmp_path / "users.yml").write_text("users: {}")
    options = {
        "with logins": {"arguments": ["--auth-way=1", "--auth-ds=file", f"--auth-path={tmp_path}/users.yml"]},
        "on all interfaces": {"listeners": [("tcp", listener("tcp") | {"address": "0.0.0.0:0", "auth": "anonymous"})]},
    }
    with running(files[0], **options[mqtt]) as broker:
        paths = bearer(broker, files[1]["admin"]).get("/openapi.json")["paths"]
        changes = [
            (method.upper(), path) for path, item in paths.items() for method in item if method != "get" and path not in PUBLIC
        ]
        assert {("DELETE", "/api/v1/node/{name}"), ("POST", "/api/v1/node/{name}/drain")} < set(changes)
        for method, pattern in changes:
            assert status(Api(broker), re.sub(r"\{\w+\}", "x", pattern), method) == 401, (method, pattern)
        assert status(Api(broker), "/metrics") == 200


def test_a_login_gives_a_cookie_and_a_token_that_logout_revokes(guarded):
    answer = try_login(guarded, "viewer", PASSWORD)
    token = answer.expect(200)["token"]
    assert answer.json == {"username": "viewer", "role": "viewer", "must_change": False, "token": token}
    assert set(answer.headers["set-cookie"].split("; ")) == {
        f"token={token}",
        "HttpOnly",
        "SameSite=Strict",
        "Path=/",
        "Max-Age=86400",
    }
    claims = jwt.decode(token, KEY, ["HS256"])
    assert (claims["username"], claims["role"], claims["exp"] - claims["iat"]) == ("viewer", "viewer", 86400)
    browser, other = Api(guarded, {"Cookie": f"a=b; token={token}"}), log_in(guarded, "viewer")
    assert browser.get(SESSION)["role"] == "viewer"
    out = browser.request("POST", "/dashboard/logout")
    assert (out.status, out.headers["location"]) == (302, "/dashboard/login")
    assert [status(api) for api in (browser, bearer(guarded, token), other)] == [401, 401, 200]


def test_a_token_of_comqtt_works_unless_it_is_expired_or_wrong(guarded):
    now = int(time.time())
    claims = {"username": "viewer", "role": "viewer", "iat": now, "exp": now + 3600}
    assert status(bearer(guarded, jwt.encode(claims, KEY))) == 200
    for wrong in (
        jwt.encode({**claims, "exp": now - 5}, KEY),
        jwt.encode({**claims, "role": "admin"}, KEY),
        jwt.encode(claims, KEY.strip()),
        jwt.encode(claims, None, "none"),
    ):
        assert status(bearer(guarded, wrong)) == 401


def test_refused_logins(guarded):
    for name, password, expected in (
        ("admin", "x", 401),
        ("nobody", "x", 401),
        ("wizard", PASSWORD, 403),
        ("locked", PASSWORD, 429),
    ):
        try_login(guarded, name, password).expect(expected)
    Api(guarded).request("POST", "/dashboard/login", headers={"Content-Length": "100000"}).expect(413)


def test_guessing_locks_out_only_the_guessing_address(guarded):
    assert [try_login(guarded, "guessed", "x", PROXIED).status for _ in range(5)] == [401] * 5
    locked = try_login(guarded, "guessed", PASSWORD, PROXIED)
    assert (locked.status, int(locked.headers["retry-after"]) > 0) == (429, True)
    log_in(guarded, "guessed")


def test_other_origins_change_nothing_by_cookie_and_get_cors_only_if_listed(guarded):
    token = try_login(guarded, "admin", PASSWORD).json["token"]
    browser, question = Api(guarded, {"Cookie": f"token={token}"}), {"topic": "a", "action": "publish"}
    own = "http://{}:{}".format(*guarded.http)
    for origin, expected in ((own, 200), (ALLOWED_ORIGIN, 403), ("http://127.0.0.1:1", 403), ("null", 403)):
        answer = browser.request("POST", "/api/v1/auth/check", question, {"Origin": origin})
        assert answer.status == expected, origin
        assert answer.headers["access-control-allow-origin"] == (origin if origin == ALLOWED_ORIGIN else None)
    listed = {"Origin": ALLOWED_ORIGIN}
    assert status(Api(guarded, listed), "/api/v1/auth/check", "OPTIONS") == 200
    bearer(guarded, token).request("POST", "/api/v1/auth/check", question, listed).expect(200)
    guarded.await_line("change through the API", "user=admin", "path=/api/v1/auth/check", "status=200")


@pytest.mark.parametrize(("auth", "expected"), [(False, 200), (True, 401)])
def test_loopback_needs_no_login_for_new_routes_only_while_mqtt_is_anonymous(tmp_path, auth, expected):
    (tmp_path / "users.yml").write_text("users: {}\n")
    flags = ["--auth-way=1", "--auth-ds=file", f"--auth-path={tmp_path / 'users.yml'}"] if auth else []
    with running({"public-metrics": True}, arguments=flags) as broker:
        paths = ("/metrics", "/mqtt/stats", "/api/v1/auth/source", SESSION)
        assert [status(Api(broker), path) for path in paths] == [200, 200, expected, 401]
        assert [status(Api(broker, PROXIED), path) for path in paths] == [200, 401, 401, 401]


def test_the_first_admin_must_change_a_random_password_and_logins_outlive_a_restart(tmp_path):
    flags = [f"--storage-path={tmp_path}"]
    with running({}, arguments=flags) as broker:
        path = initial_password_file(broker)
        initial = path.read_text().strip()
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        try_login(broker, "admin", "admin").expect(401)
        early = log_in(broker, "admin", initial)
        assert early.get(SESSION)["must_change"]
        assert status(early, "/metrics") == 403
        early.request("POST", CHANGE_PASSWORD, {"old_password": "x", "new_password": PASSWORD}).expect(401)
        kept, gone = first_login(broker), log_in(broker)
        gone.request("POST", "/dashboard/logout")
        assert not path.exists()
        assert not any(initial in line or PASSWORD in line for line in broker.lines)
    with running({}, arguments=flags) as broker:
        assert [status(Api(broker, api.headers)) for api in (early, kept, gone)] == [401, 200, 401]


def test_the_first_admin_outlives_a_power_cut(tmp_path):
    store = tmp_path / "store"
    store.mkdir()
    flags, power = [f"--storage-path={store}"], Power(store, tmp_path, random.Random(1))
    power.prepare()
    broker = SpawnedBroker(arguments=flags, env=power.env)
    try:
        path = initial_password_file(broker)
    finally:
        broker.kill()
    files = {each: each.read_bytes() for each in path.parent.iterdir()}
    power.cut()
    assert {each: each.read_bytes() for each in path.parent.iterdir()} == files
    with running({}, arguments=flags) as broker:
        assert log_in(broker, "admin", path.read_text().strip()).get(SESSION)["must_change"]


def test_the_initial_password_outlives_a_first_start_that_wrote_no_state(tmp_path):
    flags = [f"--storage-path={tmp_path}"]
    with running({}, arguments=flags) as broker:
        path = initial_password_file(broker)
    (state := path.with_name("state.json")).unlink()
    with running({}, arguments=flags) as broker:
        until(state.exists, bool, "the state is written")
        assert log_in(broker, "admin", path.read_text().strip()).get(SESSION)["must_change"]


def test_a_broker_that_can_write_nothing_starts_without_a_login(tmp_path):
    (tmp_path / "file").touch()
    with running({}, arguments=["--storage-way=memory", f"--storage-path={tmp_path / 'file'}"]) as broker:
        broker.await_line("there is no login yet")
        assert status(Api(broker), "/metrics") == 200


def test_edits_of_the_users_file_take_effect_at_sighup(tmp_path):
    users = tmp_path / "missing" / "users.json"
    with running({"users-file": str(users)}) as broker:
        initial_password_file(broker)
        assert stat.S_IMODE(users.stat().st_mode) == 0o600
        for change in (["--keep-password", "--role=viewer"], ["--delete"]):
            dashboard_command("passwd", users, "ops", stdin=PASSWORD)
            reload(broker)
            ops = log_in(broker, "ops")
            dashboard_command("passwd", users, "ops", *change)
            reload(broker)
            assert status(ops) == 401
        users.write_text("{")
        assert "stay as they were" in reload(broker)


@pytest.mark.parametrize("key", ["users-file", "tokens-file", "secret-file"])
def test_check_reads_the_files(tmp_path, key):
    (tmp_path / "bad").write_text("" if key == "secret-file" else "nonsense\n")
    (tmp_path / "c.yml").write_text(yaml.safe_dump({"dashboard": {key: "bad"}}))
    done = subprocess.run([binary(), "--check", "--conf=c.yml"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, f"dashboard.{key}" in done.stdout) == (1, True), done.stdout


def test_a_new_password_needs_eight_characters_and_an_old_one_does_not(tmp_path):
    users = tmp_path / "users.json"
    of_a = "$2b$04$abcdefghijklmnopqrstuuMFdJu9yVgmagVAIC24fOZkaFqd3s9JC"
    users.write_text(json.dumps([{"username": "admin", "role": "admin", "hash": of_a}]))
    with pytest.raises(subprocess.CalledProcessError) as refused:
        dashboard_command("passwd", users, "admin", stdin="1234567")
    assert "at least 8 characters" in refused.value.stderr
    with running({"users-file": str(users)}) as broker:
        api = log_in(broker, password="a")
        for short in ("b", "1234567", "äöüäöüä"):
            answer = api.request("POST", CHANGE_PASSWORD, {"old_password": "a", "new_password": short})
            assert "at least 8 characters" in str(answer.expect(400))
        api.post(CHANGE_PASSWORD, {"old_password": "a", "new_password": "12345678"})
        log_in(broker, password="12345678")


def test_https_has_a_secure_cookie_and_reloads_its_certificate(tmp_path, files):
    authority = Authority(tmp_path)
    authority.issue_server()
    tls = {"server-cert": str(authority.file("server.pem")), "server-key": str(authority.file("server.key"))}

    def log_in_over_https():
        link = http.client.HTTPSConnection(*broker.http, context=authority.context(), timeout=DEADLINE)
        with contextlib.closing(link):
            link.request("POST", "/dashboard/login", json.dumps({"username": "admin", "password": PASSWORD}))
            assert "Secure" in link.getresponse().headers["set-cookie"]
            return link.sock.getpeercert(binary_form=True)

    with running({**files[0], "tls": tls}) as broker:
        before = log_in_over_https()
        authority.issue_server()
        assert "read again" in reload(broker, "certificates")
        assert log_in_over_https() != before


def test_logins_hold_on_all_nodes_and_without_a_majority(tmp_path):
    cluster = Cluster(3, directory=tmp_path, at_once=True)
    try:
        cluster.await_ready()
        cluster.await_votes()
        first, second, third = cluster.nodes
        kept = first_login(first)
        gone = log_in(second)
        assert status(Api(third, gone.headers), "/dashboard/logout", "POST") == 302
        for node in cluster.nodes:
            assert [status(Api(node, api.headers)) for api in (kept, gone)] == [200, 401]
        cluster.kill()
        cluster.bring_back(0, 1)
        cluster.nodes[0].kill()
        survivor = cluster.nodes[1]
        assert [status(Api(survivor, api.headers)) for api in (kept, gone, log_in(survivor))] == [200, 401, 200]
    finally:
        cluster.kill()
