# SPDX-License-Identifier: Apache-2.0
"""What jobs can need: builds, Debian packages, and packages from PyPI and npm. Each is set up once per run."""

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

import paths
from job import Job, Load, Package
from paths import (
    APPLICATIONS,
    CERTIFICATES,
    DEPLOY_TOOLS,
    HOSTS,
    JS_LINTERS,
    LATEST_RELEASE,
    MQTTJS,
    MYSQL,
    PREVIOUS_BINARY,
    ROOT,
    VENV,
)

INSTALL = ROOT / "scripts/test/install.sh"
# Every cargo command takes the same flags, so that all share one build of the dependencies.
CARGO_FLAGS = (ROOT / "scripts/cargo-flags").read_text().split()
# The profile of the broker that the quick tier drives. A newcomer has built `release` already. CI chooses `ci`, which the rest of
# its tier needs anyway.
QUICK_PROFILE = os.environ.get("QUICK_PROFILE") or "release"
if QUICK_PROFILE not in ("release", "ci"):
    sys.exit(f"QUICK_PROFILE is {QUICK_PROFILE!r}; set it to release or ci")
# The small crates of the message path, whose unit tests are in the quick tier.
QUICK_CRATES = [f"corqtt-{name}" for name in ("codec", "transport", "session", "topics", "port")]
SMALL_CRATES_FLAGS = [*(flag for flag in CARGO_FLAGS if flag != "--workspace"), *(f"--package={name}" for name in QUICK_CRATES)]
# Cargo unites the features of the packages that it is given. CI's two selections must get those of the whole workspace, so that
# they share its build; one_build.py checks that.
QUICK_CARGO_FLAGS = [
    *SMALL_CRATES_FLAGS,
    *(f"--package={name}" for name in ("corqtt", "corqtt-bench")),
    "--features=corqtt-cluster/doubles,corqtt-metrics/doubles,corqtt-store/doubles,tokio/test-util",
    "--features=corqtt-shards/doubles",
]
REST_CARGO_FLAGS = [
    *CARGO_FLAGS,
    *(f"--exclude={name}" for name in QUICK_CRATES),
    "--features=corqtt-codec/fuzzing,corqtt-session/fuzzing,corqtt-transport/fuzzing",
]
CLIPPY = ["cargo", "clippy", *CARGO_FLAGS, "--all-targets", "--", "-D", "warnings"]


def has_program(name: str) -> bool:
    return shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin") is not None


def debian(name: str, *programs: str, service: str | None = None) -> Package:
    """A package that counts as installed if any of these programs is found."""
    return Package(name, lambda: any(map(has_program, programs)), service)


def apt(packages: Sequence[Package]) -> Job:
    """The one job that installs all missing packages of a run."""
    names = [package.name for package in packages]
    services = " ".join(package.service for package in packages if package.service)
    return Job("debian-packages", [INSTALL, "debian", *names], Load.SETUP, env={"STOP_SERVICES": services})


CHROMIUM = debian("chromium", "chromium", "chromium-browser", "google-chrome")
CURL = debian("curl", "curl")
DEBOOTSTRAP = debian("debootstrap", "debootstrap")
DPKG_DEV = debian("dpkg-dev", "dpkg-shlibdeps")
E2FSPROGS = debian("e2fsprogs", "mkfs.ext4")
EATMYDATA = debian("eatmydata", "eatmydata")
FAKETIME = Package("libfaketime", lambda: any(Path("/usr/lib").glob("*/faketime/libfaketime.so.1")))
HAPROXY = debian("haproxy", "haproxy", service="haproxy")
INFLUXDB = debian("influxdb", "influxd", service="influxdb")
IPROUTE = debian("iproute2", "ip")
JDK = debian("default-jdk-headless", "javac")
JQ = debian("jq", "jq")
KCAT = debian("kcat", "kcat")
LINTIAN = debian("lintian", "lintian")
MARIADB = debian("mariadb-server", "mariadbd", service="mariadb")
MAVEN = debian("maven", "mvn")
MOSQUITTO = debian("mosquitto", "mosquitto_passwd", service="mosquitto")
MOSQUITTO_CLIENTS = debian("mosquitto-clients", "mosquitto_pub")
NFTABLES = debian("nftables", "nft")
NGINX = debian("nginx-light", "nginx", service="nginx")
NSPAWN = debian("systemd-container", "systemd-nspawn")
OPENSSL = debian("openssl", "openssl")
PGBOUNCER = debian("pgbouncer", "pgbouncer", service="pgbouncer")
POSTGRESQL = Package("postgresql", lambda: any(Path("/usr/lib/postgresql").glob("*/bin/initdb")), "postgresql")
PROMETHEUS = debian("prometheus", "prometheus", service="prometheus")
QEMU = debian("qemu-user", "qemu-aarch64")
REDIS = debian("redis-server", "redis-server", service="redis-server")
SHELLCHECK = debian("shellcheck", "shellcheck")
TINYPROXY = debian("tinyproxy-bin", "tinyproxy")

# With a test among the targets, the dependencies get the features that the unit tests need too.
BROKER = Job("build", ["cargo", "build", *CARGO_FLAGS, "--bins", "--examples", "--test", "tidy"], Load.SETUP)
RUSTC_WRAPPER = {"RUSTC_WRAPPER": ROOT / "scripts/test/rustc.sh"}
UNIT_TESTS = Job("build-unit-tests", ["cargo", "test", *CARGO_FLAGS, "--no-run"], Load.COMPILER, [BROKER], RUSTC_WRAPPER)
# Both builds in one. The last crates of the broker leave cores idle, which the unit tests then use.
BROKER_AND_UNIT_TESTS = Job(
    BROKER.name, ["cargo", "build", *CARGO_FLAGS, "--bins", "--examples", "--tests"], Load.SETUP, env=RUSTC_WRAPPER
)
if QUICK_PROFILE == "ci":
    QUICK_UNIT_FLAGS = [*QUICK_CARGO_FLAGS, "--lib"]
    # With a test of the package corqtt, cargo also builds the broker.
    QUICK_BROKER = QUICK_UNIT_TESTS = Job(
        "build-quick", ["cargo", "test", *QUICK_UNIT_FLAGS, "--test=tidy", "--no-run"], Load.SETUP, env=RUSTC_WRAPPER
    )
else:
    QUICK_UNIT_FLAGS = [*SMALL_CRATES_FLAGS, "--lib"]
    QUICK_BROKER = Job("build-release", ["cargo", "build", "--release", "--locked"], Load.SETUP)
    QUICK_UNIT_TESTS = Job("build-small-crates", ["cargo", "test", *QUICK_UNIT_FLAGS, "--no-run"], Load.SETUP)
PREVIOUS = Job("build-previous", [INSTALL, "previous", LATEST_RELEASE, PREVIOUS_BINARY], Load.COMPILER)
OLDER = Job("build-older", [INSTALL, "previous", paths.OLDER_RELEASE, paths.OLDER_BINARY], Load.COMPILER)
CROSS_COMPILER = [
    debian("gcc-aarch64-linux-gnu", "aarch64-linux-gnu-gcc"),
    Package("libc6-dev-arm64-cross", Path("/usr/aarch64-linux-gnu/include/stdio.h").exists),
]
ARM64 = Job("build-arm64", [INSTALL, "arm64"], Load.COMPILER, CROSS_COMPILER)
FUZZERS = Job(
    "build-fuzzers",
    [INSTALL, "fuzzers"],
    Load.COMPILER,
    optional="needs a nightly Rust toolchain and cargo-fuzz; the stage unit runs the fuzz targets as ordinary tests",
)

PYTHON = Job("python-packages", [INSTALL, "python"], Load.SETUP)
QUICK_PYTHON = Job("python-packages-quick", PYTHON.command, Load.SETUP, PYTHON.needs, {"PYTHON_LIST": "requirements-quick.txt"})
NODE = Job("npm-packages", [INSTALL, "npm", "tests/clients/mqttjs", MQTTJS], Load.SETUP)
NODE_LINTERS = Job("npm-linters", [INSTALL, "npm", "scripts/lint", JS_LINTERS], Load.SETUP)
GO_FOLDERS = ("bench/paho", "tests/clients/pahogo", "tests/clients/applications/clients/autopaho")
# Not left to the linter: at its low priority, a download can miss Go's deadline for a TLS handshake.
GO_MODULES = Job("go-modules", [INSTALL, "go_modules", *GO_FOLDERS], Load.SETUP)
MYSQL_8 = Job("mysql", [INSTALL, "mysql", MYSQL], Load.SETUP, optional="MySQL 8 comes from conda-forge and needs micromamba")
MOSQUITTO_2_1 = Job(
    "mosquitto-2.1",
    [INSTALL, "mosquitto_2_1", paths.MOSQUITTO_2_1],
    Load.SETUP,
    optional="mosquitto 2.1 comes from Debian's unstable suite and needs apt-get",
)
KEYCLOAK = Job("keycloak", [INSTALL, "keycloak", paths.KEYCLOAK], Load.SETUP, [JDK, MAVEN])
HELM_AND_COMPOSE = Job(
    "helm-and-compose",
    [INSTALL, "helm_and_compose", DEPLOY_TOOLS],
    Load.SETUP,
    optional="Helm and Docker Compose come from conda-forge and need micromamba",
)
HOSTS_ROOT = Job("hosts-root", ["tests/releases/hosts/root.sh", HOSTS / "root"], Load.SETUP, [DEBOOTSTRAP, EATMYDATA])
KUBERNETES = Job("kubernetes", [INSTALL, "kubernetes", HOSTS], Load.SETUP)
CARGO_DENY = Job("cargo-deny", [INSTALL, "cargo_deny"], Load.SETUP, optional="the licence check needs micromamba or cargo-deny")
CARGO_DEB = Job("cargo-deb", [INSTALL, "cargo_deb"], Load.COMPILER)
# Makes the dist build.
PACKAGES = Job("build-packages", ["scripts/package.sh"], Load.COMPILER, [CARGO_DEB, DPKG_DEV])
# By version, the newest first.
KAFKA_JARS = {
    version: Job(f"kafka-jars-{version}", [INSTALL, "kafka", version], Load.SETUP, [JDK, MAVEN])
    for version in (ROOT / "tests/services/kafka/versions").read_text().split()
}
APPLICATION_CLIENTS = [
    Job("applications-npm", [INSTALL, "npm", "tests/clients/applications/clients", APPLICATIONS / "node"], Load.SETUP),
    Job("applications-java", [INSTALL, "java_clients", APPLICATIONS], Load.SETUP, [JDK, MAVEN]),
    Job("applications-autopaho", [INSTALL, "autopaho", APPLICATIONS], Load.SETUP),
    Job("applications-sparkplug", [INSTALL, "sparkplug", APPLICATIONS], Load.SETUP),
]
# For suites that cannot make their own.
TEST_CERTIFICATES = Job("certificates", [VENV / "bin/python", "tests/harness/certificates.py", CERTIFICATES], Load.SETUP, [PYTHON])
