# SPDX-License-Identifier: Apache-2.0
"""The pages on installing, securing and migrating work as written. `test_production.py` has "Go to production"."""

import re
import subprocess

import pytest

from harness.broker import ROOT
from harness.manual.examples import Examples

INSTALL, SECURE = Examples("install.md"), Examples("secure.md")
MOSQUITTO, COMQTT = Examples("migrating-from-mosquitto.md"), Examples("migrating-from-comqtt.md")

INSTALL.run_by("cargo-deb", "releases/package/test_packages.py::test_the_packages_are_built_as_the_manual_says")
INSTALL.run_by("dpkg -i", "releases/hosts/test_package.py::test_the_package_is_installed_as_the_manual_says")
INSTALL.run_by("Tarball", "releases/package/test_packages.py::test_the_tarball_serves_a_publish")
INSTALL.run_by("Cargo", "releases/package/test_packages.py::test_cargo_install_from_git_serves_a_publish")
INSTALL.cannot_run("--arch=arm64", "a dist build for arm64 takes too long; the stage arm64 tests a quicker build")

# Restarts the service so that it takes an administrator's token, which is in the file `token`.
WITH_TOKEN = """corqtt dashboard token tokens test --role=admin > token; chown corqtt: tokens
echo 'dashboard: {tokens-file: /etc/corqtt/tokens}' >> corqtt.yml; systemctl restart corqtt"""

pytestmark = pytest.mark.servers(1)


@pytest.fixture
def server(servers):
    """A terminal on a machine with the package."""
    return servers.terminal_on(1)


@INSTALL.runs("corqtt health", "sudo cat", "Logins on loopback")
def test_the_package_serves_has_a_first_password_and_can_lose_its_drop_in(server):
    server.run(*INSTALL["corqtt health"])
    [password] = INSTALL["sudo cat"]
    server.run(password)
    login = f"{password.text.strip()} | HOME=/var/lib corqtt ctl login"
    assert "change your password first" in server.run(login, fails="login")

    drop_in = re.search(r"drop_in=\$\{DPKG_ROOT:-\}(\S+)", (ROOT / "configs/debian/postinst").read_text())[1]
    server.run(f"install -D /dev/null {drop_in}")
    server.run(*INSTALL["Logins on loopback"])
    assert not server.succeeds(f"test -e {drop_in}")


@INSTALL.runs("Logins and TLS by hand")
def test_logins_and_tls_by_hand(server):
    users, settings, log_in = INSTALL["Logins and TLS by hand"]
    server.run(users)
    [certificate] = Examples("listeners.md")["-subj /CN=localhost"]
    server.run(f"cd /etc/corqtt; export OPENSSL_CONF=/dev/null; {certificate.text}")
    server.write(settings, "/etc/corqtt/corqtt.yml")
    server.run(log_in)
    assert not server.succeeds("mosquitto_pub -u ann -P change-me -t plant/boiler -m clear")
    server.run(WITH_TOKEN)
    server.run("corqtt ctl users add bob --generate --token-file token; grep bob users/mqtt.yml")


def test_root_restores_the_users_into_a_file_of_its_own(server):
    server.run("cd /etc/corqtt; corqtt passwd users.yml ann --generate")
    server.run("echo 'auth: {way: username, datasource: file, conf-path: /etc/corqtt/users.yml}' > corqtt.yml")
    server.run(WITH_TOKEN)
    server.run("corqtt backup /var/lib/monday.backup --token-file token; corqtt passwd users.yml ann --delete")
    server.run("systemctl stop corqtt; cd /var/lib/corqtt; mv data data.old")
    assert "restored 1 MQTT user" in server.run("corqtt restore /var/lib/monday.backup --conf=/etc/corqtt/corqtt.yml")
    assert server.run("grep -q ann /etc/corqtt/users.yml && stat -c '%U:%G %a' /etc/corqtt/users.yml") == "root:corqtt 640\n"


@pytest.mark.parametrize("name", ["c01", "another"])
def test_init_keeps_the_data_under_the_host_name_and_warns_under_another(servers, server, name):
    server.run("mosquitto_pub -t a/b -m kept -q 1 -r")
    servers.run(f"corqtt init site {name}=10.0.0.1")
    copy = "tar -xC /etc/corqtt && chown -R corqtt: /etc/corqtt && systemctl restart corqtt"
    servers.run(f"tar -cC site/{name} . | ssh 10.0.0.1 '{copy}'")
    servers.run("corqtt ctl login --url https://10.0.0.1:8080 --ca-cert site/ca.pem < site/admin.password")
    is_kept = name == "c01"
    assert (len(servers.ctl("retained a/b")), "another node name" in servers.log(1)) == (is_kept, not is_kept)


@INSTALL.runs("Spare the SD card")
def test_a_reading_outlasts_a_restart_and_the_broker_syncs_once_a_minute(server):
    [build] = INSTALL["On a Raspberry Pi"]
    subprocess.run([*build.text.split(), "--help"], cwd=ROOT, check=True)
    server.run("mosquitto_pub -t cellar -m 12.5 -r; mosquitto_sub -t cellar -C 1")
    settings, check = INSTALL["Spare the SD card"]
    server.write(settings, "/etc/corqtt/corqtt.yml", append=True)
    server.run(check)
    assert server.run("mosquitto_sub -t cellar -C 1") == "12.5\n"


def secure(server, start):
    """The steps of "Secure a broker". `start` is the second."""
    init, _, _, users, clients = SECURE["Set it up"]
    server.run("export HOME=$PWD OPENSSL_CONF=/dev/null")
    server.run(init)
    start()
    server.run(users)
    server.run(clients, fails="-t '#'")


@pytest.mark.full
@SECURE.runs("Wrote", "systemctl restart", "ctl login", "mosquitto_pub", "Change a user", "Renew the certificate")
def test_the_service_is_secured_and_maintained(server):
    server.run("mosquitto_pub -t other -m kept -q 1 -r")
    secure(server, lambda: server.run(SECURE["Set it up"][1]))
    assert "kept" in server.run("corqtt ctl retained other")
    assert not server.succeeds('mosquitto_pub $tls -u app -P "$(cat site/mqtt.password)" -t a -m b')

    hub = '-u hub -P "$(cat hub.password)" -t home/cellar/settings -m eco -q 1 -r'
    server.run("cp hub.password old.password")
    server.run(*SECURE["Change a user"])
    assert not server.succeeds(f"mosquitto_pub $tls {hub.replace('hub.password', 'old.password')}")
    server.run(f"mosquitto_pub $tls {hub}")
    assert server.run('mosquitto_sub $tls -u cellar -P "$(cat cellar.password)" -t home/cellar/settings -C 1') == "eco\n"

    assert not server.succeeds(f"mosquitto_pub -h 10.0.0.1 {hub}")
    [listeners] = SECURE["A device without TLS"]
    *present, added = listeners.text.splitlines()
    assert "\n".join(present) in server.run("cat /etc/corqtt/corqtt.yml")
    server.run(f"sed -i '/{present[-1]}/a\\{added}' /etc/corqtt/corqtt.yml; systemctl restart corqtt")
    server.run(f"mosquitto_pub -h 10.0.0.1 {hub}")
    assert not server.succeeds("mosquitto_pub -h 10.0.0.1 -t a -m b")

    server.run("cp /etc/corqtt/server.pem old.pem")
    server.run(*SECURE["Renew the certificate"])
    served = "openssl s_client -connect 10.0.0.1:8883 2>&- | openssl x509 -serial -noout"
    server.wait_until(f'[ "$({served})" = "$(openssl x509 -serial -noout -in site/c01/server.pem)" ]')
    assert not server.succeeds("cmp old.pem site/c01/server.pem")
    server.run(f"mosquitto_pub $tls {hub}")


@SECURE.runs("corqtt --conf")
def test_a_broker_without_the_package_is_secured(server):
    server.run("systemctl stop corqtt")
    secure(server, lambda: server.start(*SECURE["corqtt --conf"]))


@MOSQUITTO.runs("Migrating from mosquitto")
def test_an_import_from_mosquitto_serves_its_users(checkout):
    conf, command, broker, clients = MOSQUITTO["Migrating from mosquitto"]
    checkout.write(conf, "mosquitto.conf")
    checkout.run("mosquitto_passwd -c -b passwd ann secret")
    checkout.run(command)
    # the imported settings have no HTTP listener, so the log tells that the broker is ready
    checkout.start(broker).expect()
    checkout.run(clients, fails="guess")


@MOSQUITTO.runs("With the Debian package")
def test_an_import_from_mosquitto_becomes_the_packages_settings(server):
    conf = "persistence true\npersistence_location /var/lib/mosquitto/\nlistener 2883\npassword_file /etc/mosquitto/passwd"
    server.run(f"mkdir /etc/mosquitto; echo '{conf}' > /etc/mosquitto/mosquitto.conf")
    server.run("mosquitto_passwd -c -b /etc/mosquitto/passwd ann secret; chmod 644 /etc/mosquitto/passwd")
    for block in MOSQUITTO["With the Debian package"]:
        server.run(block)
    server.run("mosquitto_pub -p 2883 -u ann -P secret -q 1 -t a -m b")
    assert "Connection Refused" in server.run("mosquitto_pub -p 2883 -u ann -P wrong -q 1 -t a -m b", fails="wrong")


@COMQTT.runs()
def test_a_file_of_comqtt_is_checked_and_served(checkout):
    settings, check, broker = COMQTT["Steps"]
    checkout.write(settings, "single.yml")
    checkout.run("touch comqtt.db")
    checkout.run(check)
    checkout.serve(broker)
    checkout.run("mosquitto_pub -q 1 -t a -m b")
