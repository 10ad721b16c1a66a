# SPDX-License-Identifier: Apache-2.0
"""The users file with `corqtt passwd`, mosquitto's files, and SIGHUP."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from harness import DEADLINE
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, UNAVAILABLE, may_publish
from harness.auth.sources import BOTH, MosquittoFiles, Settings, passwd
from harness.broker import ROOT, binary

MOSQUITTO_ACL = """\
# for clients without a user name
topic read public/#

user ann
topic plant/#
topic deny plant/+/key
topic readwrite plant/press/key
topic read   plant/read only
topic write literal/%u

pattern write devices/%u/%c
user ann
topic write second/section
"""


@pytest.mark.parametrize(("flags", "prefix"), [((), "$argon2id$"), (("--hash=bcrypt",), "$2b$10$"), (("--hash", "scram"), "SCRAM")])
def test_passwd_adds_changes_and_removes_a_user(open_site, flags, prefix):
    site = open_site(Settings("file", {}))

    def edit(*arguments, **options):
        done = passwd(site.file, "ann: #1", *arguments, **options)
        assert done.returncode == 0, done.stderr
        site.reload()

    edit("--acl", "a/#=3", *flags, password=" first \r\n")
    assert prefix in site.file.read_text() and "first" not in site.file.read_text()
    assert may_publish(site.connect(("ann: #1", " first ")), "a/b")
    edit(*flags, password="second")
    edit("--keep-password", "--acl=b=2")
    client = site.connect(("ann: #1", "second"))
    assert [may_publish(client, topic) for topic in ("a/b", "b", "c")] == [True, True, False]
    assert site.login(("ann: #1", " first ")) == BAD_LOGIN
    edit("--delete")
    assert client.await_closed() == NOT_AUTHORIZED


def test_passwd_explains_itself():
    done = passwd("--help")
    assert done.returncode == 0 and "usage: corqtt passwd FILE USER" in done.stdout


def test_passwd_keeps_comments_mode_and_links(tmp_path):
    file, link, new = tmp_path / "users.yml", tmp_path / "link.yml", tmp_path / "new.yml"
    before = (ROOT / "configs/auth/file.yml").read_text()
    file.write_text(before)
    file.chmod(0o640)
    link.symlink_to(file)
    assert passwd(link, "ann", password="pw").returncode == 0
    assert passwd(link, "ann", "--delete").returncode == 0
    assert (file.read_text(), file.stat().st_mode & 0o777, link.is_symlink()) == (before, 0o640, True)
    assert "has no rules" in passwd(new, "ann", password="pw").stdout
    assert new.stat().st_mode & 0o777 == 0o600


def test_passwd_loses_no_user_when_several_run_at_once(tmp_path):
    file, names = tmp_path / "users.yml", [f"user{number}" for number in range(8)]
    with ThreadPoolExecutor(len(names)) as pool:
        assert all(done.returncode == 0 for done in pool.map(lambda name: passwd(file, name, "--keep-password"), names))
    assert sorted(yaml.safe_load(file.read_text())["users"]) == names


@pytest.mark.parametrize(
    ("contents", "arguments", "password", "status", "text"),
    [
        ("", ["ann"], "", 1, "the password is empty"),
        ("", ["ann", "--delete"], "", 1, 'has no user "ann"'),
        ("", ["ann", "--acl", "a/#/b=3"], "pw", 2, "--acl"),
        ("", [], "pw", 2, "user"),
        ("users: [", ["ann"], "pw", 1, "users.yml:"),
        ("mqtt: {tcp: ':1883'}", ["ann"], "pw", 1, "unknown key"),
        ("mosquitto-passwords: x", ["ann"], "pw", 1, "mosquitto_passwd"),
    ],
)
def test_passwd_refuses_and_leaves_the_file_alone(tmp_path, contents, arguments, password, status, text):
    file = tmp_path / "users.yml"
    file.write_text(contents)
    done = passwd(file, *arguments, password=password)
    assert (done.returncode, file.read_text()) == (status, contents)
    assert text in done.stderr


@pytest.mark.parametrize("restarts", [False, True], ids=["reload", "restart"])
def test_a_single_broker_names_the_users_that_a_restored_file_deletes(spawn, tmp_path, restarts):
    subprocess.run([binary(), "init", tmp_path / "site", "c01=127.0.0.1"], check=True, capture_output=True, timeout=DEADLINE)
    file = tmp_path / "site/c01/users/mqtt.yml"
    conf = yaml.safe_dump({"auth": {"way": 1, "datasource": "file", "conf-path": str(file)}})

    def start():
        return spawn(conf=conf, arguments=[f"--storage-path={tmp_path / 'store'}"])

    assert passwd(file, "ann", password="first").returncode == 0
    saved = file.read_text()
    assert passwd(file, "bob", password="first").returncode == 0
    broker = start()
    if restarts:
        broker.stop()
        file.write_text(saved)
        broker = start()
    else:
        file.write_text(saved)
        broker.reload()
    assert "ann" not in broker.await_line("WARN", "the users file deletes users", "users=bob").partition("users=")[2]


def test_a_bad_users_file_leaves_the_old_one_in_force(open_site):
    site = open_site()
    ann = site.user({"#": BOTH})
    client = site.connect(ann)
    site.file.write_text("users:\n  ann: {password: [top-secret]}\n")
    line = site.reload()
    assert "stay as they were" in line and "source.yml:2" in line and "top-secret" not in line
    site.file.write_text("")
    assert "source.yml is empty" in site.reload()
    assert site.login(ann) == ACCEPTED
    assert may_publish(client, "t")


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_mosquittos_acl_file_has_mosquittos_meaning(open_site, tmp_path, line_end):
    files = MosquittoFiles(tmp_path)
    files.put("ann", "pw", {})
    files.acl.write_text("\ufeff" + MOSQUITTO_ACL, newline=line_end)
    site = open_site(files, blacklist={"auth": [{"client": "guest", "allow": True}]})
    ann = site.connect(("ann", "pw"), "c1")
    allowed = ["plant/a", "plant/read only", "literal/%u", "devices/ann/c1", "second/section"]
    denied = ["plant/press/key", "literal/ann", "devices/ann/c2", "public/a"]
    assert [topic for topic in allowed + denied if may_publish(ann, topic)] == allowed
    assert ann.subscribe("public/#") == [NOT_AUTHORIZED]
    assert site.connect((None, None), "guest").subscribe("public/#", "plant/#") == [0, NOT_AUTHORIZED]


def test_without_mosquittos_acl_file_every_topic_is_allowed(open_site, tmp_path):
    site = open_site(MosquittoFiles(tmp_path), {"mosquitto-acl": None})
    assert may_publish(site.connect(site.user()), "t")


def test_a_password_that_cannot_be_checked_in_time_is_told_to_retry_whether_the_user_exists_or_not(open_site):
    # takes seconds: a hash that ends while the auth thread stalls would count despite the timeout
    slow = "$2b$17$" + "." * 53
    site = open_site(Settings("file", {"users": {"ann": {"password": slow}}}), {"timeout": "20ms"})
    assert [site.login((name, "pw")) for name in ("nobody", "ann")] == [UNAVAILABLE] * 2
    assert site.broker.metric("corqtt_auth_logins_total", result="busy") == 2


def test_a_file_that_has_lost_its_acl_mode_leaves_the_old_one_in_force(sources, open_site):
    site = open_site(sources("redis"))
    client = site.connect(site.user({"a": BOTH}))
    text = site.file.read_text()
    site.file.write_text(text.replace("acl-mode: 1\n", ""))
    assert "acl-mode is required" in site.reload()
    assert not may_publish(client, "b")
    site.file.write_text(text.replace("acl-mode: 1\n", "acl-mode: 0\n"))
    assert "read again" in site.reload()
