# SPDX-License-Identifier: Apache-2.0
"""The Debian package under a real systemd and dpkg."""

import re
import shutil
import subprocess
import time

import pytest

from harness.manual.examples import Examples
from releases.hosts.ledger import Ledger

pytestmark = pytest.mark.timeout(1800)

INSTALL, OPERATIONS = Examples("install.md"), Examples("operations.md")
LOCAL = [("127.0.0.1", 1883)]
SETTINGS = "/etc/corqtt/corqtt.yml"
UPGRADE = "dpkg -i --force-confold"
STATUS = "systemctl show --value --property=StatusText corqtt"
PROCESS = "systemctl show --value --property=MainPID corqtt"


@pytest.fixture(scope="module")
def packages(current, previous, tmp_path_factory):
    return {name: release.build_package(tmp_path_factory.mktemp(name)) for name, release in (("new", current), ("old", previous))}


@pytest.fixture
def server(box, packages):
    """A box with /srv/new.deb and /srv/old.deb."""
    for name, package in packages.items():
        shutil.copy(package, box.srv / f"{name}.deb")
    return box


def running_version(server):
    return server.run(f"/proc/$({PROCESS})/exe --version").split()[1]


def test_lintian_finds_no_error(packages):
    done = subprocess.run(["lintian", "--fail-on=error", packages["new"]], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@INSTALL.runs("dpkg -i", "corqtt health", "sudo cat", "Logins on loopback", "Logins and TLS by hand")
def test_the_package_is_installed_as_the_manual_says(server, packages):
    server.run(f"install -D /srv/new.deb /root/target/packages/{packages['new'].name}")
    terminal = server.terminal()
    terminal.run(*INSTALL["dpkg -i"])
    terminal.run(*INSTALL["corqtt health"])

    assert "needs a login" in terminal.run("corqtt ctl status", fails="status")
    password = terminal.run(*INSTALL["sudo cat"]).strip()
    server.run("corqtt ctl login; corqtt ctl status", stdin=f"{password}\na password of my own\n")
    terminal.run(*INSTALL["Logins on loopback"])
    terminal.run("curl --silent --fail localhost:8080/metrics")

    users, settings, log_in = INSTALL["Logins and TLS by hand"]
    terminal.run(users)
    terminal.run("cd /etc/corqtt")
    terminal.run(*Examples("listeners.md")["-subj /CN=localhost"])
    terminal.write(settings, SETTINGS)
    terminal.run(log_in)
    terminal.run("corqtt ctl users add bob --generate; grep bob users/mqtt.yml")


def test_a_year_of_the_package(server, current, previous):
    server.run("dpkg -i /srv/old.deb")
    with Ledger(server, LOCAL) as ledger:
        server.run(f"echo 'shards: 1' >> {SETTINGS}")
        for package, release in (("new", current), ("old", previous), ("new", current)):
            server.run(f"{UPGRADE} /srv/{package}.deb; grep '^shards: 1' {SETTINGS}")
            assert running_version(server) == release.version
            ledger.check(f"a change to {release.version}")

        assert server.run("journalctl --quiet -u corqtt -p err") == ""
        server.run(f"cp {SETTINGS} /root/good.yml; echo 'shrads: 2' >> {SETTINGS}")
        assert server.attempt("systemctl reload corqtt").returncode == 1
        server.wait_until("journalctl -u corqtt -p err | grep 'unknown key shrads'")
        assert " INFO " not in server.run("journalctl -u corqtt -p warning")
        server.run(f"cp /root/good.yml {SETTINGS}; systemctl reload corqtt")
        assert ledger.check("a refused and an accepted reload") == 0

        server.run(f"echo 'shrads: 2' >> {SETTINGS}")
        refused = server.attempt(f"{UPGRADE} /srv/new.deb")
        assert (refused.returncode, "corqtt has not started" in refused.stderr) == (1, True)
        server.wait_until("journalctl -u corqtt -p err -o cat | grep '^corqtt: .*unknown key shrads'")
        server.run(f"cp /root/good.yml {SETTINGS}; dpkg --configure -a; corqtt health --ready")
        ledger.check("an upgrade with wrong settings")

        server.reboot()
        ledger.check("a reboot")
        server.cut_power()
        server.boot()
        ledger.check("a crash of all processes")

        server.run("echo renamed > /etc/hostname")
        server.reboot()
        assert server.run("hostname; ls /var/lib/corqtt/data").split() == ["renamed", "box"]
        ledger.check("a new host name")
        assert "data/box" in server.run(f"sudo -u corqtt env -C /var/lib/corqtt corqtt --conf={SETTINGS} --check")

        server.run(f"dpkg --remove corqtt; test -e {SETTINGS}; test -z $(pgrep -x corqtt)")
        server.run("dpkg -i /srv/new.deb")
        ledger.check("a removal and an installation")
        server.run("dpkg --purge corqtt; test -z $(pgrep -x corqtt)")
        assert server.run("find /etc /usr -name '*corqtt*'") == ""
        server.run("dpkg -i /srv/new.deb")
        ledger.check("a purge and an installation")


def test_the_package_takes_over_from_a_unit_that_was_installed_by_hand(server, current):
    current.copy_to(server)
    server.run(f"dpkg-deb --extract /srv/new.deb /srv/deb; install -Dt {current.clone}/target/release /srv/deb/usr/bin/corqtt")
    server.terminal(current.clone).run(*OPERATIONS["Run under systemd"])
    with Ledger(server, LOCAL) as ledger:
        server.run("systemctl reload corqtt; echo renamed > /etc/hostname")
        server.reboot()
        ledger.check("a new host name")
        server.run(f"{UPGRADE} /srv/new.deb; grep ^corqtt: /etc/passwd; systemctl restart corqtt")
        assert server.run(f"stat --format=%U /proc/$({PROCESS})") == "corqtt\n"
        ledger.check("the installation of the package")


def test_an_installation_beside_another_broker_succeeds_and_says_that_it_has_not_started(server):
    server.run("systemd-run --unit=other busybox httpd -f -p 1883")
    server.wait_until("ss -ltn | grep :1883")
    done = server.attempt("dpkg -i /srv/new.deb")
    assert (done.returncode, "corqtt has not started" in done.stderr) == (0, True)
    server.run("systemctl stop other")
    server.wait_until("corqtt health --ready")


def test_a_node_boots_under_a_new_host_name_while_its_peers_are_down(server):
    server.run("dpkg -i /srv/new.deb; systemctl stop corqtt; rm -r /var/lib/corqtt/data")
    members = "members: ['127.0.0.1:7946', '127.0.0.1:7947', '127.0.0.1:7948']"
    server.path(SETTINGS).write_text(f"shards: 1\ncluster: {{{members}, raft-bootstrap: true}}\n")
    for port in (7947, 7948):
        (server.srv / f"{port}.yml").write_text(f"shards: 1\ncluster: {{{members}, node-name: n{port}, bind-port: {port}}}\n")
    peer = "corqtt --conf=$p.yml --tcp=127.0.0.1:2$p --ws=off --http=127.0.0.1:3$p"
    start_peers = f"for p in 7947 7948; do systemd-run --working-directory=/srv {peer}; done"
    server.run(f"{start_peers}; systemctl start corqtt")
    server.wait_until("corqtt ctl nodes --url http://127.0.0.1:37947 --wait box n7947 n7948")
    with Ledger(server, LOCAL) as ledger:
        server.run("echo renamed > /etc/hostname")
        # the peers' units do not outlast this
        server.cut_power()
        server.boot()
        assert "not serving, waiting for its cluster: most voters have to be up" in server.run("systemctl status corqtt")
        process = server.run(PROCESS)
        # A watchdog that nobody feeds shows only when its time is up.
        time.sleep(int(re.search(r"WatchdogSec=(\d+)", server.run("systemctl cat corqtt"))[1]) + 5)
        server.run("systemctl reload corqtt")
        assert "not serving" in server.run(STATUS)
        server.run(start_peers)
        server.wait_until(f"[ $({STATUS}) = serving ]")
        assert server.run(f"{PROCESS}; ls /var/lib/corqtt/data") == f"{process}box\n"
        ledger.check("a boot without peers")
