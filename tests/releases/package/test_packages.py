# SPDX-License-Identifier: Apache-2.0
"""What scripts/package.sh wrote to CORQTT_TEST_PACKAGES, and the ways to install through cargo."""

import contextlib
import http.client
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from harness import DEADLINE, Deadline
from harness.broker import ROOT, binary
from harness.manual.pages import Page
from harness.ports import free_ports
from releases.package.built import PACKAGES, output, package

INSTALL = Page(ROOT / "docs/install.md").code_by_heading()
# A root gets the release of this machine, whose C library the binary was linked against.
OS_RELEASE = Path("/etc/os-release")

pytestmark = pytest.mark.timeout(3600)


def commit():
    return output("git", "rev-parse", "HEAD", cwd=ROOT)[:12]


class Running:
    def __init__(self):
        self.mqtt, self.http = free_ports(2)

    def get(self, path):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.http, timeout=DEADLINE)) as link:
            try:
                link.request("GET", path)
                answer = link.getresponse()
            except ConnectionError:
                return None, ""
            return answer.status, answer.read().decode()

    def publish(self):
        output("mosquitto_pub", "-p", str(self.mqtt), "-q", "1", "-r", "-t", "kept", "-m", "hello", timeout=DEADLINE)

    def retained(self):
        return output("mosquitto_sub", "-p", str(self.mqtt), "-C", "1", "-t", "kept", timeout=DEADLINE).strip()


@contextlib.contextmanager
def running(*command, cwd):
    broker = Running()
    flags = [f"--tcp=127.0.0.1:{broker.mqtt}", "--ws=off", f"--http=127.0.0.1:{broker.http}"]
    broker.process = subprocess.Popen([*command, *flags], cwd=cwd, env={"PATH": "/usr/sbin:/usr/bin"}, stdin=subprocess.DEVNULL)
    try:
        deadline = Deadline("the broker is ready")
        while broker.get("/readyz")[0] != 200:
            assert broker.process.poll() is None
            deadline.pause()
        yield broker
        broker.process.terminate()
        assert broker.process.wait(DEADLINE * 2) == 0
    finally:
        broker.process.kill()


def assert_serves(program, folder):
    with running(program, cwd=folder) as broker:
        broker.publish()
        assert broker.retained() == "hello"


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tarball")
    output("tar", "--extract", "--file", package(".tar.gz"), "--strip-components=1", cwd=folder)
    return folder


def test_the_checksums_hold():
    assert output("sha256sum", "--check", "SHA256SUMS", cwd=PACKAGES).count(": OK") == 3


def test_the_binary_names_its_commit(unpacked):
    assert re.fullmatch(rf"corqtt [\d.]+ \({commit()}(-dirty)?\)\n", output(unpacked / "corqtt", "--version"))


def test_the_symbols_are_a_file_of_their_own(unpacked):
    program, symbols = (output("readelf", "--sections", "--notes", "-W", file) for file in (unpacked / "corqtt", package(".debug")))
    assert ".symtab" not in program and ".debug_line" not in program and ".symtab" in symbols
    assert re.search(r"Build ID: \w+", program)[0] in symbols


def test_the_packages_have_the_binary_that_the_other_stages_of_the_gate_test(unpacked, tmp_path):
    output("dpkg-deb", "--extract", package(".deb"), tmp_path)
    assert (tmp_path / "usr/bin/corqtt").read_bytes() == (unpacked / "corqtt").read_bytes()
    tested, packaged = (output("readelf", "--notes", file) for file in (binary(), unpacked / "corqtt"))
    assert re.search(r"Build ID: \w+", tested)[0] in packaged


def test_the_packages_are_built_as_the_manual_says():
    """This stage runs these two commands before its tests."""
    assert INSTALL["Debian package"][0] == "cargo install --locked cargo-deb\nscripts/package.sh\n"


def test_the_tarball_serves_a_publish(tmp_path):
    (tmp_path / "target/packages").mkdir(parents=True)
    shutil.copy(package(".tar.gz"), tmp_path / "target/packages")
    unpack, start = INSTALL["Tarball"][0].splitlines()
    output("sh", "-c", unpack, cwd=tmp_path)
    assert_serves(*tmp_path.glob(start), tmp_path)


def test_the_notices_and_the_man_page_are_complete(unpacked):
    notices = (unpacked / "THIRD-PARTY-NOTICES").read_text()
    assert re.search(r"^memberlist \S+: MPL-2.0; https://", notices, re.MULTILINE)
    assert "Mozilla Public License Version 2.0" in notices
    flags = re.findall(r"^  (--\S+)", output(unpacked / "corqtt", "--help"), re.MULTILINE)
    assert flags
    page = output("zcat", unpacked / "corqtt.1.gz").replace("\\-", "-")
    assert re.findall(r"^\.B (--\S+)", page, re.MULTILINE) == flags


@pytest.mark.skipif(os.geteuid() != 0, reason="debootstrap needs root")
def test_the_deb_installs_in_a_clean_root_without_systemd(tmp_path):
    """The stage hosts runs the service."""
    root = tmp_path / "root"
    output("debootstrap", "--variant=minbase", re.search(r"^VERSION_CODENAME=(\w+)", OS_RELEASE.read_text(), re.MULTILINE)[1], root)
    (root / "target/packages").mkdir(parents=True)
    shutil.copy(package(".deb"), root / "target/packages")
    output("chroot", root, "sh", "-c", INSTALL["Debian package"][1].removeprefix("sudo "))
    assert (root / "usr/share/man/man1/corqtt.1.gz").exists()
    assert (root / "usr/share/doc/corqtt/THIRD-PARTY-NOTICES").exists()
    assert (root / "etc/systemd/system/multi-user.target.wants/corqtt.service").is_symlink()
    assert output("chroot", root, "corqtt", "--version") == output(binary(), "--version")


def test_cargo_packages_the_workspace(tmp_path):
    output("cargo", "package", "--workspace", "--no-verify", "--allow-dirty", "--quiet", f"--target-dir={tmp_path}", cwd=ROOT)
    (crate,) = (tmp_path / "package").glob("corqtt-[0-9]*.crate")
    with tarfile.open(crate) as archive:
        archive.extractall(tmp_path, filter="data")
    # Building the crate needs a registry that has the others, so only its build script runs.
    output("rustc", "--edition=2024", "build.rs", "-o", tmp_path / "script", cwd=tmp_path / crate.stem)
    assert f"CORQTT_BUILD_COMMIT={commit()}\n" in output(tmp_path / "script", cwd=tmp_path / crate.stem)


def test_cargo_install_from_git_serves_a_publish(tmp_path):
    """Compiles the last commit and all dependencies."""
    command = INSTALL["Cargo"][0].replace("URL", ROOT.as_uri()).split()
    unoptimised = {**os.environ, "CARGO_PROFILE_DEV_OPT_LEVEL": "0"}
    output(*command, "--debug", "--rev", commit(), "--root", tmp_path, cwd=tmp_path, env=unoptimised)
    assert [file.name for file in (tmp_path / "bin").iterdir()] == ["corqtt"]
    assert output(tmp_path / "bin/corqtt", "--version").endswith(f" ({commit()})\n")
    assert_serves(tmp_path / "bin/corqtt", tmp_path)
