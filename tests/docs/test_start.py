# SPDX-License-Identifier: Apache-2.0
"""The commands of the group Start work as written, as far as they need no package.

`package/test_packages.py` runs the others, `test_runbooks.py` those of "Go to production", and
`inputs/test_examples.py` comqtt's cluster.
"""

import os
import re
import subprocess

import pytest

from docs.machines import Machines
from docs.pages import Page
from harness.broker import ROOT, binary

INSTALL = Page(ROOT / "docs/install.md")
MOSQUITTO = Page(ROOT / "docs/migrating-from-mosquitto.md").code_by_heading()
COMQTT = Page(ROOT / "docs/migrating-from-comqtt.md").code_by_heading()
# How many blocks the tests know of, by page and heading.
TESTED = {
    "install.md": {"Build the packages": 1, "Debian package": 2, "Tarball": 1, "Cargo": 1},
    "production.md": {"Go to production": 5},
    "raspberry-pi.md": {"Install": 1, "Spare the SD card": 1},
    "migrating-from-mosquitto.md": {"Migrating from mosquitto": 1, "With the Debian package": 2},
    "migrating-from-comqtt.md": {"Steps": 1, "A cluster on one machine": 1},
}
MOSQUITTO_CONF = """persistence true
persistence_location /var/lib/mosquitto/
listener 2883
password_file /etc/mosquitto/passwd
"""
PUBLISH = "mosquitto_pub -p 2883 -u ann -P {password} -q 1 -t a -m b"


@pytest.fixture
def server(tmp_path):
    """A machine with the package, and with mosquitto's files."""
    if os.geteuid():
        pytest.skip("namespaces and another user need root")
    with Machines(tmp_path, 1) as machines:
        machines.build()
        (folder := machines.root(1) / "etc/mosquitto").mkdir()
        (folder / "mosquitto.conf").write_text(MOSQUITTO_CONF)
        machines.run_on(1, "mosquitto_passwd -c -b /etc/mosquitto/passwd ann secret; chmod 644 /etc/mosquitto/passwd")
        yield machines


def test_every_block_has_a_test():
    index = (ROOT / "docs/README.md").read_text()
    pages = re.findall(r"\]\((\S+\.md)\)", index.split("## Start\n")[1].split("\n## ")[0])
    found = {page: Page(ROOT / "docs" / page).code_by_heading().items() for page in pages}
    assert {page: {heading: len(blocks) for heading, blocks in found[page] if blocks} for page in pages} == TESTED


def test_the_flag_and_the_settings_for_a_raspberry_pi_are_known(tmp_path):
    """The build for arm64 takes too long, so the stage `arm64` has one of its own."""
    [command], [settings] = filter(None, Page(ROOT / "docs/raspberry-pi.md").code_by_heading().values())
    subprocess.run([*command.split(), "--help"], cwd=ROOT, check=True)
    (conf := tmp_path / "corqtt.yml").write_text(settings)
    subprocess.run([binary(), "--check", "--conf", conf], check=True)


def test_an_import_from_mosquitto_serves_its_users(server):
    *first, last = MOSQUITTO["Migrating from mosquitto"][0].splitlines()
    script = [
        "systemctl stop corqtt; cd /var/lib",
        *first,
        f"{last} > log 2>&1 &",
        "trap 'kill $!' EXIT",
        "until grep -qs 'server started' log; do kill -0 $!; sleep 0.05; done",
        PUBLISH.format(password="secret"),
    ]
    server.run_on(1, "\n".join(script))


def test_an_import_from_mosquitto_becomes_the_packages_settings(server):
    for block in MOSQUITTO["With the Debian package"]:
        server.run_on(1, block)
    server.run_on(1, PUBLISH.format(password="secret"))
    server.run_on(1, PUBLISH.format(password="wrong"), status=5)


def test_a_file_of_comqtt_is_checked(server):
    (server.root(1) / "lib/single.yml").write_text("storage-way: 0\npprof-enable: false\nmqtt:\n  tcp: :2883\n  http: :2080\n")
    assert "2883" in server.run_on(1, "cd /var/lib\n" + COMQTT["Steps"][0])


def test_the_first_password_is_where_the_page_says_and_the_drop_in_can_go(server):
    command = re.search(r"\| Debian package \| `(sudo cat .*)` \|", INSTALL.path.read_text())[1]
    assert "change your password first" in server.run_on(1, f"{command} | HOME=/var/lib corqtt ctl login 2>&1", status=4)
    drop_in = re.search(r"drop_in=\$\{DPKG_ROOT:-\}/(\S+)", (ROOT / "configs/debian/postinst").read_text())[1]
    (path := server.root(1) / drop_in).parent.mkdir(parents=True)
    path.touch()
    server.run_on(1, INSTALL.code_by_heading()["Debian package"][1])
    assert not path.exists()
