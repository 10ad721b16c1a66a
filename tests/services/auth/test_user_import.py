# SPDX-License-Identifier: Apache-2.0
"""`corqtt ctl users import` and its route."""

import contextlib
import csv
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from harness.auth.deployment import ACCEPTED, BAD_LOGIN, may_publish
from harness.auth.nodes import USERS, Nodes
from harness.auth.sources import Settings
from harness.broker import resident_bytes
from harness.login import bearer
from harness.transport import listener
from harness.waiting import await_fact
from services.auth.fleet_site import ROLES, ctl_of
from services.auth.test_scram import PASSWORD, STORED
from services.auth.test_tenant_users import start_sources  # noqa: F401
from services.auth.test_tenants import operator, tenant_of, tenant_site  # noqa: F401

# ruff: noqa: F811

IMPORT = "/api/v1/auth/import"
RANDOM = "k3Jx9QmZ7pLw2Vb8Nc4Ty6"
# Of "secret".
BCRYPT = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"


@pytest.fixture
def site(tenant_site, operator, tmp_path):
    users = {"ann": {"password": STORED["scram-sha-256"]}, "ruled": {"acl": {"office": "write"}}}
    site = tenant_site(Settings("file", {"users": users, "roles": ROLES}))
    site.ctl = ctl_of(site, operator, tmp_path)
    return site


def saved(tmp_path, text):
    (file := tmp_path / "devices.csv").write_bytes(text.encode() if isinstance(text, str) else text)
    return file


def table(names, roles="writer"):
    return ("username,random_password,roles\n" + "".join(f"{name},{RANDOM},{roles}\n" for name in names)).encode()


def test_each_kind_of_password_logs_in(site, tmp_path):
    file = saved(
        tmp_path,
        "username,password,random_password,password_hash,roles,tenant,allow\n"
        '"a,""b"": #c","p,w",,,,,\n'
        f"007,,{RANDOM},,pump reader,acme,\n"
        f"ruled,,,{STORED['scram-sha-256']},,,\n"
        "made,,,,,,\n"
        f"barred,,{RANDOM},,,,false\n",
    )
    done = site.ctl.run("users", "import", file, "--generate", out := tmp_path / "out.csv", "--role=reader")
    assert done.stdout == f"added 5 user(s); {out} has 1 new password(s)\n"
    header, made = csv.reader(out.read_text().splitlines())
    assert (header, made[0], out.stat().st_mode & 0o777) == (["username", "random_password"], "made", 0o600)
    assert [site.login(user) for user in [('a,"b": #c', "p,w"), made, ("barred", RANDOM)]] == [ACCEPTED, ACCEPTED, BAD_LOGIN]
    assert may_publish(site.connect(("ruled", PASSWORD)), "office")
    assert site.api.get(USERS, tenant="acme") == [{"username": "007", "allow": True, "tenant": "acme", "roles": ["pump", "reader"]}]
    assert may_publish(site.connect(("007", RANDOM)), "plant/007/a")
    assert not any(secret in site.file.read_text() + "".join(site.broker.lines) for secret in (RANDOM, "p,w", made[1]))

    passwords = out.read_text()
    assert "name a new file" in site.ctl.run("users", "import", file, "--generate", out, status=1).stderr
    assert out.read_text() == passwords


def test_a_wrong_row_adds_nobody_and_is_named(site, tmp_path):
    before, out = site.file.read_text(), tmp_path / "out.csv"
    for row, problem in [
        ("ann,hunter2,,,,", 'the user "ann" exists with another password'),
        ("ann,,,,reader,", "exists with other roles"),
        ("ann,,,,,acme", "exists with another tenant"),
        (f"b,{BCRYPT},,,,", "is a hash; name that column password_hash"),
        (f"b,,{BCRYPT},,,", "is a hash; name that column password_hash"),
        (f"b,pbkdf2_sha256$600000$hunter${RANDOM},,,,", "is a hash"),
        *((f"b,{'0A' * size},,,,", "looks like a hash; name that column password_hash") for size in (16, 20, 32, 64)),
        ("b,1.23456789012346E+019,,,,", "its password is a number that a spreadsheet has rounded"),
        ('b,,"1,23456789012346000000e+031",,,', "its random_password is a number that a spreadsheet has rounded"),
        ('b,"hunter\n2",,,,', "has a line break"),
        ("good,,,,,", "is in line 2 too"),
        ("b,,,,writr,", 'there is no role "writr"'),
        ("b,,,,,a/b", "its tenant is not valid"),
        ("b,,hunter2,,,", "needs 128 random bits"),
        ("b,,,hunter2,,", "does not fit password-hash"),
        (f"b,hunter2,{RANDOM},,,", "more than one of"),
        ("b, hunter2,,,,", "begins or ends with a space"),
        ('b,"hunter2,,,,', "a quote is not closed"),
        ("b,hunter,2,,,,x", "a cell without a column"),
        ("b,hunter2", "it ends before"),
        (",hunter2,,,,", "its username must have"),
        ("8.61234E+14,,,,,", "a spreadsheet has rounded"),
        ("b\x1b,,,,,", "control character"),
    ]:
        file = saved(tmp_path, f"username,password,random_password,password_hash,roles,tenant\ngood,,,,,\n\n{row}\nlast,,,,,\n")
        said = site.ctl.run("users", "import", file, "--generate", out, status=2).stderr
        assert "no user was added" in said and "line 4: " in said and problem in said and "hunter" not in said, said
        assert not out.exists()
    for body, problem in [
        (b"", "it has no users"),
        (b"bob,hunter2\n", "the first line must name the columns"),
        (b"username,tenat\nb,acme", '"tenat" looks like tenant'),
        (b"username,Passwd\nb,hunter2", '"Passwd" looks like password'),
        (b"username,allow\nann,no", "exists with another value of allow"),
        (b"username,password,Remarks\nb,hunter,2,", "a cell without a column"),
        (b'username,password,Remarks\nb,hunter2,"5 inch\nc,hunter2,"new"', "line 2: a quote is not closed"),
        (b"user_id,password,is_superuser\nb,hunter2,true", "it is a superuser"),
        (b"user_id,password_hash,salt,is_superuser\nb,%s,de1024f4,false" % (b"0a" * 32), "has a separate salt"),
        (b"username\nb", "has no password"),
        (b"username\nj\xfcrgen", "line 2 is not UTF-8"),
        (b"username,password\n" + b"".join(b"u%d,hunter2\n" % number for number in range(501)), "at most 500"),
    ]:
        said = site.api.request("POST", IMPORT, body).expect(400)["detail"]
        assert problem in said and "hunter" not in said, said
    assert site.file.read_text() == before


def test_a_file_is_read_as_spreadsheets_save_it(site):
    forms = [
        ("\ufeffUser name;Random password;Role\r\nNAME;SECRET;reader,writer\r\n;;\r\n", "utf-8"),
        ("roles\tusername\trandom_password\r\nreader writer\tNAME\tSECRET", "utf-16"),
        ('sep=,\r"username","random_password","roles",\r"NAME","SECRET","reader, writer",\r', "utf-8"),
        ("\nusername , random-password , roles\nNAME , SECRET , reader;writer\n\n", "utf-8"),
    ]
    for number, (text, encoding) in enumerate(forms):
        name = f"jürgen {number}"
        assert site.api.post(IMPORT, text.replace("NAME", name).replace("SECRET", RANDOM).encode(encoding)) == {"added": 1}
        assert may_publish(site.connect((name, RANDOM)), "plant/a")


@pytest.mark.parametrize(
    ("kind", "column", "value"), [(0, "password_hash", BCRYPT), (2, "password", "0a" * 16)], ids=["plain", "md5"]
)
def test_a_hash_does_not_become_the_password_in_a_file_of_comqtt(tenant_site, kind, column, value):
    site = tenant_site(Settings("file", {"password-hash": kind}))
    assert "password_hash" in site.api.request("POST", IMPORT, f"username,{column}\nb,{value}".encode()).expect(400)["detail"]
    assert site.login(("b", value)) == BAD_LOGIN


def test_generated_passwords_of_an_earlier_release_are_imported_under_the_advised_heading(site):
    rows = f"\npump,{'0a' * 16}\n"
    assert "or random_password" in site.api.request("POST", IMPORT, f"username,password{rows}".encode()).expect(400)["detail"]
    site.api.post(IMPORT, f"username,random_password{rows}".encode())
    assert site.login(("pump", "0a" * 16)) == ACCEPTED


def test_an_export_of_emqx_is_read(site):
    site.api.post(IMPORT, f"user_id,password_hash,salt,is_superuser\nhashed,{BCRYPT},{BCRYPT[:29]},false\n".encode())
    site.api.post(IMPORT, b"user_id,password,is_superuser\nplain,secret,false\n")
    site.api.post(IMPORT, f"user_id,username,password_hash\n17,named,{BCRYPT}\n".encode())
    assert [site.login((name, "secret")) for name in ("hashed", "plain", "named")] == [ACCEPTED] * 3


def test_the_next_export_adds_only_its_new_users(site, tmp_path):
    january = (
        f'Surname,username,password,password_hash,roles,Remarks\nA,a,typed,,reader writer,"two\nlines"\nB,b,,{BCRYPT},\nC,c,,,,\n'
    )
    done = site.ctl.run("users", "import", saved(tmp_path, january), "--generate", first := tmp_path / "first.csv")
    assert done.stderr == 'warning: ignored the column(s) ["Surname", "Remarks"]\n'
    february = saved(tmp_path, january.replace("reader writer", "writer reader") + "D,d,,,,\n")
    done = site.ctl.run("users", "import", february, "--generate", second := tmp_path / "second.csv")
    assert done.stdout == f"added 1 user(s); skipped 3 unchanged; {second} has 1 new password(s)\n"
    (_, old), (_, new) = (csv.reader(file.read_text().splitlines()) for file in (first, second))
    assert (old[0], new[0], site.login(old), site.login(new)) == ("c", "d", ACCEPTED, ACCEPTED)
    assert site.ctl.run("users", "import", february).stdout == "added 0 user(s); skipped 4 unchanged\n"
    assert "line 6: " in site.api.request("POST", IMPORT, f"{january}A,ann,other,,,\n".encode()).expect(400)["detail"]
    site.broker.await_line("ignores columns", "Remarks")


def test_generated_passwords_stay_text_in_a_spreadsheet_and_can_be_imported_again(site, tmp_path):
    names = ["007123", "=1+1", "1e5", "MAR-1", "pump-1"]
    site.ctl.run("users", "import", saved(tmp_path, "\n".join(["username", *names])), "--generate", out := tmp_path / "out.csv")
    lines = out.read_text().splitlines()[1:]
    assert [name for name, _ in csv.reader(lines)] == ['="007123"', '="=1+1"', '="1e5"', '="MAR-1"', "pump-1"]
    users = [(name, line.split(",")[1]) for name, line in zip(names, lines, strict=True)]
    assert site.ctl.run("users", "import", out).stdout == "added 0 user(s); skipped 5 unchanged\n"
    for name in names[:2]:
        site.ctl.run("users", "delete", name, "--yes")
    assert site.ctl.run("users", "import", out).stdout == "added 2 user(s); skipped 3 unchanged\n"
    assert [site.login(user) for user in users] == [ACCEPTED] * 5


def test_an_import_stays_within_its_tenant(site):
    body = f"username,random_password,tenant\na,{RANDOM},\nb,{RANDOM},acme\n".encode()
    assert "the import is for bolt" in site.api.request("POST", IMPORT, body, tenant="bolt").expect(400)["detail"]
    site.api.request("POST", IMPORT, body, tenant="nobody").expect(404)
    site.api.post(IMPORT, body, tenant="acme")
    assert [tenant_of(site, (name, RANDOM)) for name in "ab"] == ["acme", "acme"]
    guess = site.api.request("POST", IMPORT, table(["a"], ""), tenant="bolt")
    assert "exists with another tenant" in guess.expect(400)["detail"]


@pytest.fixture
def small_broker(spawn, operator, tmp_path):
    """Gives a function that imports, and checks the broker's peak memory afterwards."""
    (file := tmp_path / "users.yml").write_text(yaml.safe_dump({"roles": ROLES}))
    auth = {"way": "username", "datasource": "file", "conf-path": str(file)}
    broker = spawn(conf=yaml.safe_dump({"auth": auth, "mqtt": {"limits": {"memory-max": "128MiB"}}} | operator.settings))
    yield lambda body: bearer(broker, operator.token).request("POST", IMPORT, body)
    assert resident_bytes(broker.process.pid, "VmHWM") < 128 << 20


def test_what_does_not_fit_into_memory_max_is_refused(small_broker):
    many = table(f"pump-{number}" for number in range(200_000))
    assert "mqtt.limits.memory-max" in small_broker(many).expect(400)["detail"]
    for filler in ("a ", ",", '"\n",'):
        row = f"username,roles\npump,{filler * (5_000_000 // len(filler))}"
        assert re.search("line 2: it is longer than 128 KiB|memory-max", small_broker(row.encode()).expect(400)["detail"])


@pytest.mark.full
def test_the_largest_imports_stay_within_memory_max(small_broker):
    added = 0
    for count in range(40_000, 0, -2000):
        answer = small_broker(table(f"pump-{count}-{number}" for number in range(count)))
        if answer.status == 200:
            added += count
        else:
            assert "mqtt.limits.memory-max" in answer.expect(400)["detail"]
    assert added >= 10_000


def test_ctl_warns_of_a_tenant_that_does_not_exist(site, tmp_path):
    file = saved(tmp_path, f"username,random_password,tenant\na,{RANDOM},acme\nb,{RANDOM},acne\n")
    (warning,) = site.ctl.run("users", "import", file).stderr.splitlines()
    assert "there is no tenant acne" in warning


def test_the_users_of_certificates_need_no_password(tenant_site):
    site = tenant_site(Settings("file", {"roles": ROLES}), auth={"certificate-user": "cn"}, listeners=[("mtls", listener("mtls"))])
    site.api.post(IMPORT, b"username,roles\nclient,pump\n")
    assert may_publish(site.connect(("ignored", None)), "plant/client/a")


def test_no_user_of_another_source_is_locked_out(start_sources, operator):
    broker, _ = start_sources(staff=("file", {"roles": ROLES}), devices=("file", {"users": {"pump": {"allow": True}}}))
    answer = bearer(broker, operator.token).request("POST", IMPORT, table(["new", "pump"]))
    assert "is in the source devices" in answer.expect(400)["detail"]


@pytest.mark.full
def test_a_server_takes_neither_an_import_nor_roles(tenant_site, sources):
    site = tenant_site(sources("redis"))
    assert "needs a users file" in site.api.request("POST", IMPORT, table(["a"])).expect(409)["detail"]
    user = {"username": "a", "password": "x", "roles": ["pump"]}
    assert "have roles" in site.api.request("POST", USERS, user).expect(409)["detail"]


@pytest.fixture
def nodes(tmp_path):
    (tmp_path / "users0").mkdir()
    (tmp_path / "users0/users.yml").write_text(yaml.safe_dump({"roles": ROLES}))
    with contextlib.closing(Nodes(tmp_path, {"ann": "first"})) as nodes:
        yield nodes


def names_at(nodes, place):
    return {user["username"] for user in nodes.api(place).get(USERS)} - {"ann"}


@pytest.mark.full
def test_imported_users_reach_every_node_and_later_changes_win(nodes):
    names = {f"pump-{number}" for number in range(4000)}
    nodes[2].stop()
    assert nodes.api(1).post(IMPORT, table(names, "pump")) == {"added": len(names)}
    assert nodes.admits(0, "pump-3999", RANDOM)
    nodes.api(0).delete(f"{USERS}/pump-1")
    nodes.api(1).put(f"{USERS}/pump-2", {"password": "new", "roles": ["reader"]})
    nodes.passwd(0, "pump-3", password="by-hand")
    nodes.reload(0)
    nodes.start_again(2)
    nodes.join(nodes.first_text)
    nodes.await_all("pump-3", "by-hand", admit=True)
    for place in range(4):
        assert names_at(nodes, place) == names - {"pump-1"}
        assert [nodes.admits(place, *user) for user in [("pump-1", RANDOM), ("pump-2", RANDOM), ("pump-2", "new")]] == [
            False,
            False,
            True,
        ]
    await_fact(lambda: "pump-3999" in nodes.file(3).read_text(), "the new node has written the users")

    # the role makes the name the client id on every node, so the session follows its user
    for place, sent in enumerate("abc"):
        wire, connack = nodes.connect(place, "pump-0", RANDOM, sent)
        wire.close()
        assert (connack.reason, connack.resumed) == (ACCEPTED, place > 0)

    assert nodes.api(2).post(IMPORT, table(["pump-0", "pump-1"], "pump")) == {"added": 1}
    assert nodes.api(0).post(IMPORT, table(["pump-0", "pump-1"], "pump")) == {"added": 0}
    assert all(nodes.admits(place, "pump-1", RANDOM) for place in range(4))
    assert nodes.admits(0, "pump-3999", RANDOM) and nodes.admits(0, "pump-2", "new")


@pytest.mark.full
def test_the_largest_import_stays_within_memory_max_on_every_node(tmp_path):
    class SmallNodes(Nodes):
        def spawn(self, place):
            return super().spawn(place, mqtt={"limits": {"memory-max": "160MiB"}})

    with contextlib.closing(SmallNodes(tmp_path, {"ann": "first"})) as nodes:
        tables = (table((f"pump-{number}" for number in range(count)), "") for count in range(30_000, 0, -2000))
        assert any(nodes.api(0).request("POST", IMPORT, body).status == 200 for body in tables)
        assert max(resident_bytes(nodes[place].process.pid, "VmHWM") for place in range(3)) < 160 << 20


@pytest.mark.full
def test_of_two_imports_with_a_common_user_one_adds_nobody(nodes):
    groups = [{"common", *(f"{place}-{number}" for number in range(2000))} for place in range(2)]
    tables = [table(groups[0], "reader"), table(groups[1], "writer")]
    with ThreadPoolExecutor(2) as pool:
        statuses = list(pool.map(lambda place: nodes.api(place).request("POST", IMPORT, tables[place]).status, range(2)))
    assert sorted(statuses) in ([200, 400], [200, 409])
    assert [names_at(nodes, place) for place in range(3)] == [groups[statuses.index(200)]] * 3
