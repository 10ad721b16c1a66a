# SPDX-License-Identifier: Apache-2.0
"""`corqtt init`. operations/docs/test_runbooks.py runs a cluster from its folders."""

import contextlib
import json
import random
import shutil
import socket
import ssl
import subprocess

import pytest
import yaml
from cryptography import x509

from harness import DEADLINE, V5
from harness.backup import corqtt
from harness.broker import binary
from harness.certificates import Authority
from harness.ctl import Ctl
from harness.init_command import files, init, names, verify
from harness.wire import Wire

NODES = ("a=10.0.0.1", "b=b.example.org", "c=fd00::3")


def test_secrets_are_private_and_no_node_has_the_key_of_the_ca(tmp_path):
    assert "corqtt ctl login --url https://10.0.0.1:8080" in init(tmp_path, *NODES, "--name=mqtt.example.org")
    written = files(tmp_path)
    public = {name for name in written if (tmp_path / name).stat().st_mode & 0o777 != 0o600}
    of_node = ("corqtt.yml", "cluster.yml", "server.pem", "ca.pem")
    assert public == {"ca.pem", "cluster.yml"} | {f"{node}/{name}" for node in "abc" for name in of_node}
    for secret in ("ca.key", "admin.password", "mqtt.password"):
        assert [name for name, content in written.items() if written[secret].strip() in content] == [secret]
    assert names(written["c/server.pem"]) == ["fd00::3", "mqtt.example.org", "localhost", "127.0.0.1", "fd00::3", "127.0.0.1"]
    # Mbed TLS 2 ignores IP entries
    extensions = x509.load_pem_x509_certificate(written["a/server.pem"]).extensions
    assert "10.0.0.1" in extensions.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName)
    clusters = [yaml.safe_load(written[f"{node}/corqtt.yml"])["cluster"] for node in "abc"]
    assert [cluster["raft-bootstrap"] for cluster in clusters] == [True, False, False]
    assert clusters[0]["members"] == ["10.0.0.1:7946", "b.example.org:7946", "[fd00::3]:7946"]
    verify(tmp_path, "b")


def test_later_runs_add_a_node_or_renew_and_change_nothing_else(tmp_path):
    init(tmp_path, *NODES)
    first = files(tmp_path)
    assert "stays as it is" in init(tmp_path, *NODES)
    for words, cause in (["a=10.0.0.7"], "has the address"), (["d=10.0.0.4", "--name=new.example.org"], "add --renew"):
        assert cause in init(tmp_path, *words, status=1)
    assert files(tmp_path) == first

    init(tmp_path, *NODES, "d=10.0.0.4")
    second = files(tmp_path)
    assert [name for name in first if first[name] != second[name]] == ["init.json"]
    assert all(second[f"d/{name}"] == first[f"a/{name}"] for name in ("cluster-secret", "users/mqtt.yml", "users/dashboard.json"))

    said = init(tmp_path, "--renew", "--name=new.example.org")
    assert "with new private keys" in said and "The old certificates stay valid" in said
    third = files(tmp_path)
    renewed = {f"{node}/server.{ending}" for node in "abcd" for ending in ("pem", "key")}
    assert {name for name in third if third[name] != second[name]} == {"init.json"} | renewed
    assert "new.example.org" in names(third["d/server.pem"])
    verify(tmp_path, "a")


def test_settings_are_written_once(tmp_path):
    init(tmp_path, *NODES)
    assert set(yaml.safe_load((tmp_path / "a/corqtt.yml").read_text())) == {"include", "cluster"}
    shared = tmp_path / "cluster.yml"
    subprocess.run(["sed", "-i", "s/:8883/:443/", shared], check=True)
    assert "Updated cluster.yml in the folders of a, b, c" in init(tmp_path)
    subprocess.run(["sed", "-i", "s/:443/:8443/", shared], check=True)
    init(tmp_path, "d=10.0.0.4")
    assert {(tmp_path / node / "cluster.yml").read_text() for node in "abcd"} == {shared.read_text()}
    corqtt("--check", f"--conf={tmp_path}/d/corqtt.yml")

    subprocess.run(["sed", "-i", "s/:8443/:1/", tmp_path / "b/cluster.yml"], check=True)
    assert "b/cluster.yml is newer" in init(tmp_path, "e=10.0.0.5", status=1)
    assert ":1" in (tmp_path / "b/cluster.yml").read_text()


def test_a_new_node_has_the_edits_and_files_that_all_folders_have(tmp_path):
    init(tmp_path, *NODES)
    listener = {"kind": "tls", "proxy-protocol-from": ["10.0.0.10"]}
    for node in "abc":
        edits = {"mqtt": {"listeners": [listener], "limits": {"subscriptions": 7}}, "log": {"filename": f"/tmp/{node}.log"}}
        with (tmp_path / node / "corqtt.yml").open("a") as file:
            file.write(yaml.safe_dump(edits))
        (tmp_path / node / "tokens.txt").write_text("the same")
        (tmp_path / node / "own.txt").write_text(node)
    assert "differ in log.filename, the file own.txt" in init(tmp_path, "d=10.0.0.4")
    settings = yaml.safe_load((tmp_path / "d/corqtt.yml").read_text())
    assert settings["mqtt"] == {"listeners": [listener], "limits": {"subscriptions": "7"}}
    assert (settings["cluster"]["node-name"], settings["cluster"]["bind-addr"]) == ("d", "10.0.0.4")
    assert [path.name for path in (tmp_path / "d").glob("*.txt")] == ["tokens.txt"]
    corqtt("--check", f"--conf={tmp_path}/d/corqtt.yml")


def test_a_node_is_not_taken_for_the_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "DIR is missing" in init(*NODES, status=2)
    assert list(tmp_path.iterdir()) == []


def test_a_record_of_format_1_is_read(tmp_path):
    init(tmp_path, *NODES)
    nodes = [{"name": "x", "address": "10.0.0.1"}, {"name": "y", "address": "10.0.0.1"}]
    record = {"format": 1, "nodes": nodes, "names": [], "mqtt_users": "users: {}\n", "dashboard_users": "[]\n"}
    (tmp_path / "init.json").write_text(json.dumps(record))
    init(tmp_path, "z=10.0.0.1")
    members = yaml.safe_load((tmp_path / "z/corqtt.yml").read_text())["cluster"]["members"]
    assert members == ["10.0.0.1:7946", "10.0.0.1:7947", "10.0.0.1:7948"]


@pytest.mark.parametrize("existing", ["b", "ca.key", "admin.password"])
def test_an_existing_file_ends_the_run_which_leaves_nothing(tmp_path, existing):
    (tmp_path / existing).write_text("mine")
    assert f"{existing} exists" in init(tmp_path, *NODES, status=1)
    assert [path.name for path in tmp_path.iterdir()] == [existing]
    assert (tmp_path / existing).read_text() == "mine"


@pytest.mark.parametrize(
    ("words", "status", "cause"),
    [
        ([], 2, "NAME=ADDRESS"),
        (["10.0.0.1"], 2, "NAME=ADDRESS"),
        (["../a=10.0.0.1"], 2, "letters"),
        (["a=10.0.0.1:1883"], 2, "without a port"),
        (["a=0.0.0.0"], 2, "one machine"),
        (['a=x"\nmqtt: {}'], 2, "one machine"),
        (["a=10.0.0.1", "a=10.0.0.2"], 1, "named twice"),
        ([f"n{number}=10.0.0.{number}" for number in range(1, 34)], 1, "at most 32"),
        (["--renew"], 1, "no certificates"),
        (["a=10.0.0.1", "--ca-key=missing"], 1, "needs --ca-cert"),
        (["a=10.0.0.1", "--ca-cert=missing.pem", "--ca-key=missing"], 1, "missing.pem"),
    ],
)
def test_a_wrong_command_is_explained_and_writes_nothing(tmp_path, words, status, cause):
    assert cause in init(tmp_path / "site", *words, status=status)
    assert not (tmp_path / "site").exists()


@pytest.mark.parametrize("key", ["genrsa -traditional", "ecparam -genkey -name secp384r1", "genpkey -algorithm ed25519"])
def test_the_operators_ca_signs_and_its_key_is_not_copied(tmp_path, key):
    script = f"openssl {key} > own.key && openssl req -x509 -key own.key -subj '/C=DE/O=Plant/CN=Plant CA' > own.pem"
    subprocess.run(f"{script} && cat own.key own.pem > both.pem", shell=True, cwd=tmp_path, check=True, capture_output=True)
    site, both = tmp_path / "site", tmp_path / "both.pem"
    init(site, *NODES, "--ca-cert", both, "--ca-key", both)
    verify(site, "c")
    assert [name for name, content in sorted(files(site).items()) if b"PRIVATE" in content] == [
        f"{node}/server.key" for node in "abc"
    ]
    assert "--ca-key" in init(site, "d=10.0.0.4", status=1)
    init(site, "d=10.0.0.4", "--ca-key", both)
    verify(site, "d")


def test_the_operators_certificate_must_name_the_node(tmp_path):
    (authority := Authority(tmp_path)).issue_server()
    given = ["--cert", authority.file("server.pem"), "--key", authority.file("server.key"), "--ca-cert", authority.file("ca.pem")]
    assert "does not name 10.0.0.1" in init(tmp_path / "site", "a=10.0.0.1", *given, status=1)
    init(tmp_path / "site", "a=10.0.0.1", "--name=localhost", *given)
    verify(tmp_path / "site", "a")
    assert "with the key of --key" in init(tmp_path / "site", "--renew", *given)
    assert "single broker" in init(tmp_path / "site", "b=10.0.0.2", *given, status=1)


@contextlib.contextmanager
def single_broker(folder, *flags):
    """Runs a copy of the folder. Gives a `ctl` that is logged in, and the address."""
    if not (site := folder / "site").exists():
        init(site, "only=127." + ".".join(str(random.randrange(1, 255)) for _ in range(3)), *flags)
    address = json.loads((site / "init.json").read_text())["nodes"][0]["address"]
    shutil.copytree(site / "only", folder / "etc", dirs_exist_ok=True)
    with subprocess.Popen([binary(), "--conf=etc/corqtt.yml", "--shards=1"], cwd=folder, env={}) as broker:
        try:
            login = (f"--url=https://{address}:8080", "--ca-cert", site / "ca.pem", "--wait", "--timeout=25s")
            (ctl := Ctl(folder)).run("login", *login, stdin=(site / "admin.password").read_text())
            yield ctl, address
        finally:
            broker.terminate()


def test_a_device_that_offers_only_ecdhe_rsa_connects_with_rsa_keys(tmp_path):
    assert "ECDHE-RSA" in init("--help")
    with single_broker(tmp_path, "--key-type=rsa") as (_, address):
        context = ssl.create_default_context(cafile=tmp_path / "site/ca.pem")
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers("ECDHE-RSA-AES128-GCM-SHA256")
        with context.wrap_socket(socket.create_connection((address, 8883), DEADLINE), server_hostname=address) as opened:
            assert opened.cipher()[0] == "ECDHE-RSA-AES128-GCM-SHA256"
    init(tmp_path / "site", "--renew")
    assert x509.load_pem_x509_certificate((tmp_path / "site/only/server.pem").read_bytes()).public_key().key_size == 3072


def test_a_single_broker_keeps_its_users_through_an_old_folder_and_a_restore(tmp_path):
    users = tmp_path / "etc/users/mqtt.yml"
    with single_broker(tmp_path) as (ctl, _):
        ctl.run("users", "add", "pump", "--generate", "--acl", "pump/#=write")
        users.write_text(users.read_text() + "acl: {all: read}\n")
        ctl.run("reload")
        shutil.copytree(tmp_path / "site/only", tmp_path / "etc", dirs_exist_ok=True)
        ctl.run("reload")
        assert [user["username"] for user in ctl.json("users")] == ["app", "pump"]
        assert "old copy" in ctl.run("status", status=1).stdout
        subprocess.run([binary(), "backup", tmp_path / "backup"], env=ctl.env, check=True)
    shutil.rmtree(tmp_path / "data")
    shutil.copytree(tmp_path / "site/only", tmp_path / "etc", dirs_exist_ok=True)
    restore = ("restore", tmp_path / "backup", "--storage-way=fjall", f"--conf={tmp_path}/etc/corqtt.yml")
    assert b"left out the MQTT users" in corqtt(*restore, f"--storage-path={tmp_path}/kept", "--keep-users")
    assert "pump" not in users.read_text()
    assert b"restored 2 MQTT users" in corqtt(*restore, f"--storage-path={tmp_path}/data/only")
    users.write_text("users: {}\n")
    corqtt(*restore, f"--storage-path={tmp_path}/again")
    assert "app:" in users.with_name("mqtt.yml.before-restore").read_text()
    # the folder is delivered once more before the first start
    with single_broker(tmp_path) as (ctl, _):
        assert ctl.json("users", "acl", "pump") == [{"topic": "pump/#", "access": 2}]
        assert yaml.safe_load(users.read_text())["acl"] == {"all": "read"}


def test_a_single_broker_runs_from_a_copied_folder_with_a_short_lived_certificate(tmp_path):
    address, site = "127." + ".".join(str(random.randrange(1, 255)) for _ in range(3)), tmp_path / "site"
    init(site, f"only={address}", "--days=10")
    folder = shutil.move(site / "only", tmp_path / "else where")
    (work := tmp_path / "work").mkdir()
    with (
        subprocess.Popen([binary(), "--conf=../else where/corqtt.yml", "--shards=1"], cwd=work, env={}) as broker,
        contextlib.ExitStack() as stack,
    ):
        stack.callback(broker.terminate)
        ctl, url = Ctl(tmp_path), f"--url=https://{address}:8080"
        ctl.run(
            "login", url, "--ca-cert", folder / "ca.pem", "--wait", "--timeout=25s", stdin=(site / "admin.password").read_text()
        )
        assert "renew it" not in ctl.run("status").stdout
        Authority(tmp_path)
        assert "--ca-cert" in ctl.run("status", "--wait", "--ca-cert", tmp_path / "ca.pem", status=3).stderr

        context = ssl.create_default_context(cafile=site / "ca.pem")
        wire = Wire(None, V5, context.wrap_socket(socket.create_connection((address, 8883), DEADLINE), server_hostname=address))
        wire.connect(username="app", password=(site / "mqtt.password").read_bytes().strip())
        assert wire.publish("any/topic", qos=1).reason < 0x80
        wire.close()
    assert broker.returncode == 0
    assert (work / "data/only").is_dir()
