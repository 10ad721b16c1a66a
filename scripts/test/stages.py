# SPDX-License-Identifier: Apache-2.0
"""The stages of scripts/test.sh.

A stage is a function that yields its jobs; `--help` prints the first line of its docstring. CI's tier runs every
suite at least once, and spreads shard counts, drivers, stores and transports over the passes. The quick tier is a share of
some of its jobs. The full tier adds more combinations. gate.py has the stages of the release gate.
"""

import dataclasses
import itertools
import os
import re
from collections.abc import Callable, Iterator, Sequence

import machine
import tools
from job import Job, Load, Package
from passes import FULL_PASSES
from paths import ARM64_BINARY, DEPLOY_TOOLS, HOSTS, MOSQUITTO_2_1, MYSQL, OLDER_BINARY, PREVIOUS_BINARY, ROOT, TEMPORARY
from suites import Variant, count_cargo, mqtt_js, paho_go, pytest, replay, simulate
from tools import CARGO_FLAGS, QUICK_UNIT_FLAGS, REST_CARGO_FLAGS

Stage = Callable[[bool], Iterator[Job]]
STAGES: dict[str, Stage] = {}
# Stages that run only with --full, or by name.
FULL_ONLY = ("applications", "package", "hosts", "upgrade", "arm64", "fuzz", "mutants")
# The scripts, and into how many jobs each is split.
MUTANTS = {"mutants": 1, "crash-mutants": 1, "simulation-mutants": 2, "replication-mutants": 1}
MUTANT_JOBS = {
    script if count == 1 else f"{script}-{share}": [f"scripts/{script}.py", f"--share={share}/{count}"]
    for script, count in MUTANTS.items()
    for share in range(1, count + 1)
}
# The long soaks, with their stores and numbers of nodes.
SOAKS = {f"soak-{nodes}-nodes-{store}": (store, nodes) for store, nodes in itertools.product(("fjall", "redb"), (3, 5))}
# Seeds that have found a fault.
FOUND_WITH_COPIES = (524, 697, 1118, 1157, 1178, 1543, 2212, 2920)

NAMESPACES = (tools.IPROUTE, tools.NFTABLES)
KAFKA_NEEDS = (next(iter(tools.KAFKA_JARS.values())), tools.KCAT)
SOAK_NEEDS = (tools.MOSQUITTO, tools.POSTGRESQL, tools.FAKETIME, *NAMESPACES)
COMPATIBILITY_NEEDS = (tools.REDIS, tools.POSTGRESQL, *KAFKA_NEEDS)
OUTPUT_NEEDS = (tools.MOSQUITTO, tools.POSTGRESQL, *KAFKA_NEEDS)


def stage(function: Stage) -> Stage:
    STAGES[function.__name__.replace("_", "-")] = function
    return function


def extra(full: bool, *variants: Variant) -> tuple[Variant, ...]:
    """Variants that only the full tier runs."""
    return variants if full else ()


def full_only(full: bool) -> list[str]:
    """The pytest markers that this tier leaves out."""
    return [] if full else ["full"]


@stage
def lint(full: bool) -> Iterator[Job]:
    """tests/tidy, formatting, linters, imports between suites, the specification table, the systemd unit; with --full, licences"""
    yield Job("tidy", ["scripts/test/tidy.sh"], Load.CHECK, count=count_cargo)
    for check in (
        Job("rustfmt", ["cargo", "fmt", "--all", "--check"], Load.CHECK, skip=machine.without_rustfmt()),
        Job("lint-python", ["scripts/lint/lint.sh", "python"], Load.CHECK, [tools.QUICK_PYTHON], skip=machine.without_git()),
        Job("layout", ["python3", "scripts/test/layout.py"], Load.CHECK),
        Job("statements", ["scripts/statements.py"], Load.CHECK),
        *(Job(f"{script}-check", [f"scripts/{script}.py", "--check"], Load.CHECK) for script in MUTANTS),
    ):
        yield dataclasses.replace(check, quick=check)
    linters = {"shell": [tools.SHELLCHECK], "go": [tools.GO_MODULES], "javascript": [tools.NODE_LINTERS]}
    for language, needs in linters.items():
        yield Job(f"lint-{language}", ["scripts/lint/lint.sh", language], Load.BACKGROUND, needs)
    skip = None if tools.has_program("systemd-analyze") else "systemd-analyze is not installed"
    yield Job("systemd-unit", ["scripts/lint/lint.sh", "systemd"], Load.BACKGROUND, skip=skip)

    yield Job("one-build", ["python3", "scripts/test/one_build.py"], Load.BACKGROUND)
    clippy = Job("clippy", tools.CLIPPY, Load.COMPILER)
    if os.environ.get("CLIPPY_IN_BUILD"):
        clippy = Job("clippy", ["python3", "scripts/test/clippy.py"], Load.COMPILER, [tools.UNIT_TESTS], tools.RUSTC_WRAPPER)
    # Clippy holds cargo's lock for minutes, and the jobs of the stage unit need it for their first seconds.
    yield dataclasses.replace(clippy, follows="full-disk")
    if full:
        no_warnings = ["--", "-D", "warnings"]
        # Without the features that only tests have, so many dependencies are checked a second time.
        as_shipped = ["--locked", "--profile", "ci", "--package", "corqtt"]
        yield Job("clippy-as-shipped", ["cargo", "clippy", *as_shipped, *no_warnings], Load.COMPILER)
        small = ["--locked", "--profile", "ci", "--package", "corqtt-embedded"]
        yield Job("clippy-small-form", ["cargo", "clippy", *small, *no_warnings], Load.COMPILER)
        yield Job("rustdoc", ["cargo", "doc", *CARGO_FLAGS, "--no-deps"], Load.COMPILER, env={"RUSTDOCFLAGS": "-D warnings"})
        deny = ["cargo", "deny", "--locked", "--all-features", "check", "licenses", "bans", "sources"]
        yield Job("licences", deny, Load.BACKGROUND, [tools.CARGO_DENY])


@stage
def unit(_full: bool) -> Iterator[Job]:
    """cargo test of the workspace, and its tests that need root, io_uring or a small disk"""
    # The long tests mostly wait for timers, so there are more threads than a small machine has cores.
    threads = {"RUST_TEST_THREADS": str(max(4, len(os.sched_getaffinity(0))))}

    def run(name: str, flags: list[str], *needs: Job | Package) -> Job:
        return Job(name, ["cargo", "test", *flags, "--no-fail-fast"], Load.LIGHT, needs, threads, count=count_cargo)

    yield dataclasses.replace(
        run("unit", CARGO_FLAGS, tools.UNIT_TESTS, tools.REDIS),
        quick=run("unit-quick", QUICK_UNIT_FLAGS, tools.QUICK_UNIT_TESTS),
        rest=run("unit", REST_CARGO_FLAGS, tools.UNIT_TESTS, tools.REDIS),
    )

    # Rust's test runner cannot skip a test at run time. These tests are ignored, and run here where they can.
    def ignored(name: str, target: str, test_name: str, skip: str | None) -> Job:
        command = ["cargo", "test", *CARGO_FLAGS, target, "--", "--ignored", test_name]
        # --lib also builds the libraries without tests.
        return Job(name, command, Load.LIGHT, [tools.UNIT_TESTS], tools.RUSTC_WRAPPER, count=count_cargo, skip=skip)

    yield ignored("as-root", "--lib", "what_root_does_to_a_store", machine.without_root())
    yield ignored("io-uring", "--test=shards", "shards_deliver_on_io_uring", machine.without_io_uring())
    # The small file system exists only in the test's mount namespace.
    mount = 'mkdir -p "$0" && mount -t tmpfs -o size=160m tmpfs "$0" && exec "$@"'
    disk = TEMPORARY / "small-disk"
    job = ignored("full-disk", "--lib", "a_disk_that_is_really_full", machine.without_mounts())
    command = [*machine.UNSHARE_MOUNTS, "sh", "-c", mount, disk, *job.command]
    yield dataclasses.replace(job, command=command, env={**job.env, "CORQTT_TEST_SMALL_DISK": disk})


# Suites start in this order, so the long ones come first.
@stage
def soak(full: bool) -> Iterator[Job]:
    """every feature at once, under overlapping faults; with --full for an hour in all"""
    for seed, (name, (store, nodes)) in enumerate(SOAKS.items() if full else (), 1):
        yield long_soak(name, Variant(), seed=seed, store=store, nodes=nodes)
    yield pytest("soak", Variant(), needs=SOAK_NEEDS + KAFKA_NEEDS * full, without=full_only(full), workers=0)


def long_soak(name: str, variant: Variant, *, seed: int, store: str, nodes: int) -> Job:
    command = ["scripts/soak.sh", "--minutes=15", f"--seed={seed}", f"--nodes={nodes}", f"--store={store}"]
    needs = [variant.binary, tools.PYTHON, *SOAK_NEEDS, *KAFKA_NEEDS, tools.PREVIOUS]
    env = {**variant.env, "CORQTT_PREVIOUS_BIN": PREVIOUS_BINARY}
    # It takes more than a core, and a leaving node has only drain-timeout to move its queues.
    return Job(name, command, Load.EXCLUSIVE, needs, env, skip=machine.without_root())


@stage
def kafka(full: bool) -> Iterator[Job]:
    """the Kafka bridge against a real Kafka, read back with kcat"""
    for version, jars in list(tools.KAFKA_JARS.items())[: None if full else 1]:
        needs = [jars, tools.KCAT, tools.REDIS]
        # One worker, so that the tests share one Kafka.
        job = pytest("kafka", Variant(2, "epoll"), needs=needs, load=Load.LIGHT, without=full_only(full), workers=1)
        yield dataclasses.replace(job, name=f"kafka-{version}", env={**job.env, "CORQTT_TEST_KAFKA": version})


@stage
def behaviour(full: bool) -> Iterator[Job]:
    """MQTT behaviour, with paho-mqtt"""
    needs, quick = [tools.IPROUTE], "not test_defaults.py"
    yield pytest("behaviour", Variant(4, "glommio", store="redb"), needs=needs, without=full_only(full), quick=quick)
    for variant in extra(full, *FULL_PASSES["behaviour"]):
        yield pytest("behaviour", variant, needs=needs)


@stage
def wire(full: bool) -> Iterator[Job]:
    """the rules of the protocol, with hand-written bytes"""
    yield pytest("wire", Variant(1, "epoll", store="redb"), quick="")
    for variant in (Variant(transport="mtls", build="doubles"), *extra(full, *FULL_PASSES["wire"])):
        yield pytest("wire", variant)


@stage
def transports(full: bool) -> Iterator[Job]:
    """TLS, WebSocket, QUIC, PROXY headers, unix sockets, several listeners"""
    # test_record_size.py runs openssl.
    quick = "not nginx and not test_record_size.py"
    for variant in (Variant(2, "epoll"), *extra(full, Variant(2, "glommio"))):
        needs = [tools.NGINX, *([tools.HAPROXY, *NAMESPACES] if full else [])]
        yield pytest("transports", variant, needs=needs, without=full_only(full), quick=quick)


@stage
def auth(full: bool) -> Iterator[Job]:
    """logins and access rules, against real Redis, PostgreSQL and MariaDB, an HTTP service and files"""
    needs = [tools.REDIS, tools.POSTGRESQL, tools.PGBOUNCER, tools.MARIADB, tools.MOSQUITTO, tools.MOSQUITTO_CLIENTS]
    needs += [tools.NODE] if full else []
    # Each worker starts servers of its own.
    without, quick = [*full_only(full), "mysql8", "mosquitto21", "keycloak", "kubernetes"], "test_jwt.py or test_passwd_"
    yield pytest("auth", Variant(2, "epoll"), needs=needs, without=without, workers=3, quick=quick)
    if full:
        job = pytest("auth", Variant(1, "glommio"), needs=[*needs, tools.MYSQL_8], arguments=["-m", "mysql8"], workers=2)
        yield dataclasses.replace(job, env={**job.env, "CORQTT_TEST_MYSQLD": MYSQL / "bin/mysqld"})
        needs = [tools.MOSQUITTO, tools.MOSQUITTO_2_1]
        job = pytest("auth", Variant(1, "epoll"), needs=needs, arguments=["-m", "mosquitto21"], workers=0)
        yield dataclasses.replace(job, env={**job.env, "CORQTT_TEST_MOSQUITTO_2_1": MOSQUITTO_2_1})
        needs, selection = [tools.KEYCLOAK, tools.KUBERNETES], ["-m", "keycloak or kubernetes"]
        job = pytest("auth", Variant(2, "epoll"), needs=needs, load=Load.EXCLUSIVE, arguments=selection, workers=0)
        env = {**job.env, "CORQTT_TEST_KUBE_APISERVER": HOSTS / "k8s/bin/kube-apiserver"}
        yield dataclasses.replace(job, name="auth-identity-providers", env=env)


@stage
def api(full: bool) -> Iterator[Job]:
    """the HTTP API, on one node and on three"""
    needs, quick = [tools.REDIS, tools.PROMETHEUS], "test_node.py"
    yield pytest("api", Variant(2, "epoll"), needs=needs, load=Load.EXCLUSIVE, without=full_only(full), workers=2, quick=quick)


@stage
def inputs(full: bool) -> Iterator[Job]:
    """what users bring: settings files, certificates, old clients, comqtt's files and command lines; and the log"""
    needs = [tools.REDIS, tools.MOSQUITTO, *NAMESPACES]
    yield pytest("inputs", Variant(2, "epoll"), needs=needs, without=full_only(full), workers=3)


@stage
def hostile(full: bool) -> Iterator[Job]:
    """hostile input and overload, beside a well-behaved client"""
    for variant in (Variant(2, "epoll", "fjall"), *extra(full, Variant(1))):
        yield pytest("hostile", variant, load=Load.EXCLUSIVE, without=full_only(full), workers=3)


@stage
def stores(full: bool) -> Iterator[Job]:
    """what each store restores after a restart, a full store, a Redis outage"""
    for variant in (Variant(2, "glommio"), *extra(full, Variant(2, "epoll"))):
        yield pytest("stores", variant, needs=[tools.REDIS], without=full_only(full), quick="test_restart.py and fjall")


@stage
def crash(full: bool) -> Iterator[Job]:
    """the broker is killed under load, and at each step of storing a message"""
    yield pytest("crash", Variant(1), needs=[tools.REDIS], without=full_only(full), quick="at_random_instants and not redis")


@stage
def damage(full: bool) -> Iterator[Job]:
    """damaged files on a single broker and on one node of three; the disk's room"""
    # Correcting one bit can take 5 s of a core. Beside five other clusters on two cores, that exceeds the time for healing.
    yield pytest("damage", Variant(1, "epoll"), without=full_only(full), workers=4)


@stage
def small(full: bool) -> Iterator[Job]:
    """small machines: little room, few writes, a disk that fails, a clock that is set late"""
    yield pytest("small", Variant(2, "epoll"), needs=[tools.FAKETIME, tools.E2FSPROGS], without=full_only(full), workers=4)


@stage
def cluster(full: bool) -> Iterator[Job]:
    """clusters of real brokers, with kills and network faults"""
    yield from cluster_pass(Variant(2, "glommio"), without=full_only(full), quick=None if full else "test_routing.py or goes_round")
    if full:
        yield from cluster_pass(Variant(1, "epoll"), without=[], too_long=("test_keeping.py", "test_adoption.py"))


def cluster_pass(
    variant: Variant, *, without: Sequence[str], too_long: Sequence[str] = (), quick: str | None = None
) -> Iterator[Job]:
    common = {"needs": [tools.REDIS, *NAMESPACES], "load": Load.EXCLUSIVE, "without": without}
    # A start shows progress only with a twentieth of a core, which the other tests' clusters would not leave it.
    slow_start = "test_slow_start.py"
    ignored = [f"--ignore=tests/durability/cluster/{name}" for name in (slow_start, *too_long)]
    yield pytest("cluster", variant, arguments=ignored, quick=quick, **common)
    job = pytest("cluster", variant, arguments=["-o", f"python_files={slow_start}"], workers=2, **common)
    yield dataclasses.replace(job, name=f"{job.name}-slow-start")


@stage
def events(full: bool) -> Iterator[Job]:
    """presence topics and webhooks, through take-overs, dead nodes and failing receivers"""
    needs, workers = [tools.TINYPROXY], 2 if full else 4
    yield pytest("events", Variant(2, "epoll"), needs=needs, load=Load.EXCLUSIVE, without=full_only(full), workers=workers)


@stage
def tenants(full: bool) -> Iterator[Job]:
    """isolation, quotas and the life of tenants, on one node and on three"""
    # The full tier has a test that is three suites at once.
    load = Load.EXCLUSIVE if full else Load.SUITE
    yield pytest("tenants", Variant(2, "epoll"), load=load, without=full_only(full), workers=3)


@stage
def groups(full: bool) -> Iterator[Job]:
    """shared groups as work queues, with workers that come, go and hang, on one node and on three"""
    load, needs = (Load.EXCLUSIVE, [tools.NODE, *NAMESPACES]) if full else (Load.SUITE, [])
    yield pytest("groups", Variant(4, "epoll"), load=load, needs=needs, without=full_only(full), workers=2)


@stage
def sinks(full: bool) -> Iterator[Job]:
    """sinks to real PostgreSQL, PgBouncer and InfluxDB, through kills of the database and of the broker"""
    needs = [tools.POSTGRESQL, tools.PGBOUNCER, tools.INFLUXDB, tools.MOSQUITTO_CLIENTS]
    yield pytest("sinks", Variant(2, "epoll"), needs=needs, without=full_only(full), workers=3)


@stage
def outputs(full: bool) -> Iterator[Job]:
    """sinks, bridges, webhooks, Kafka and declared groups whose receivers are away: kills, lost nodes, backups, full queues"""
    yield pytest("outputs", Variant(2, "epoll"), needs=OUTPUT_NEEDS if full else (), without=full_only(full), workers=3)


@stage
def delayed(full: bool) -> Iterator[Job]:
    """delayed publishing, on one node and on three: order, tenants, cancelling, crashes, lost nodes, backups"""
    yield pytest("delayed", Variant(2, "epoll"), needs=[tools.FAKETIME] if full else (), without=full_only(full), workers=3)


@stage
def library(full: bool) -> Iterator[Job]:
    """hooks and the examples; with --full, programs of earlier releases and the small form, outside the checkout"""
    yield pytest("library", Variant(2, "epoll"), needs=[tools.MOSQUITTO_CLIENTS], without=full_only(full), workers=3)


@stage
def compatibility(full: bool) -> Iterator[Job]:
    """stores, raft folders, flags, HTTP answers and metrics of earlier releases"""
    yield pytest("compatibility", Variant(), needs=COMPATIBILITY_NEEDS, load=Load.EXCLUSIVE, without=full_only(full), workers=3)


@stage
def simulation(full: bool) -> Iterator[Job]:
    """simulated clusters with faults, one per seed (SIMULATION_SEEDS: 24 and half as many with copies, or 500 with --full)"""
    seeds = int(os.environ.get("SIMULATION_SEEDS") or (500 if full else 24))
    yield simulate("simulation", seeds)
    yield simulate("simulation-keeping", seeds, "--keeping")
    yield simulate("simulation-copies", seeds if full else seeds // 2, "--copies")
    yield simulate("simulation-copies-twice", 20 if full else 2, "--copies", "--twice")
    for flags in ((), ("--keeping",), ("--copies",)):
        yield simulate(f"simulation-tenants{''.join(flags)[1:]}", 60 if full else 3, "--tenants", *flags)
        yield simulate(f"simulation-broken-link{''.join(flags)[1:]}", 100 if full else 2, "--broken-link", *flags)
    yield replay(61)
    yield replay(446, "--keeping")
    yield from (replay(seed, "--copies") for seed in FOUND_WITH_COPIES)
    yield simulate("simulation-room", 300 if full else 6, "--room")
    yield simulate("simulation-workers", 300 if full else 2, "--workers")
    yield simulate("simulation-ordered", 300 if full else 2, "--workers", "--ordered")
    yield simulate("simulation-absence", 200 if full else 8, "--absence")
    yield simulate("simulation-overtaking", 200 if full else 12, "--overtaking")
    yield simulate("simulation-held-wills", 200 if full else 12, "--held-wills")
    yield simulate("simulation-starts", 500 if full else 8, "--starts")
    yield simulate("simulation-placement", 20 if full else 4, "--placement")
    # with 62 shards, the streams to the two peers are numbered 63 and 64
    yield simulate("simulation-62-shards", 20 if full else 4, "--keeping", "--shards", "62")
    if full:
        yield simulate("simulation-room-copies", 60, "--room", "--copies")
        yield simulate("simulation-32-nodes", 4, "--nodes", "32")
        yield simulate("simulation-32-nodes-keeping", 4, "--keeping", "--nodes", "32")


@stage
def mqttjs(full: bool) -> Iterator[Job]:
    """MQTT.js under Node"""
    yield from map(mqtt_js, (Variant(1, "epoll", transport="ws"), *extra(full, *FULL_PASSES["mqttjs"])))


@stage
def browser(_full: bool) -> Iterator[Job]:
    """MQTT.js in headless Chromium"""
    yield pytest("browser", Variant(), needs=[tools.NODE, tools.CHROMIUM], workers=2)


@stage
def dashboard(full: bool) -> Iterator[Job]:
    """the dashboard in headless Chromium"""
    needs = [tools.CHROMIUM, tools.REDIS, tools.POSTGRESQL] if full else [tools.CHROMIUM]
    yield pytest("dashboard", Variant(), needs=needs, load=Load.EXCLUSIVE, without=full_only(full), workers=3)


@stage
def go(full: bool) -> Iterator[Job]:
    """paho.mqtt.golang, with the workload of mqtt-stresser"""
    yield from map(paho_go, (Variant(4, "epoll"), *extra(full, *FULL_PASSES["go"])))


@stage
def mosquitto(full: bool) -> Iterator[Job]:
    """mosquitto_pub, mosquitto_sub and mosquitto_rr"""
    for variant in (Variant(1, "glommio"), *extra(full, *FULL_PASSES["mosquitto"])):
        yield pytest("mosquitto_clients", variant, needs=[tools.MOSQUITTO_CLIENTS])


@stage
def differential(full: bool) -> Iterator[Job]:
    """seeded clients against mosquitto and corqtt, both with their defaults (DIFFERENTIAL_SEEDS and DIFFERENTIAL_EVENT_SEEDS)"""
    needs, workers = [tools.MOSQUITTO, *([tools.HAPROXY] if full else [])], 3 if full else 0
    yield pytest("differential", Variant(2, store="fjall"), needs=needs, without=full_only(full), workers=workers)


@stage
def bridges(full: bool) -> Iterator[Job]:
    """bridges to mosquitto and to corqtt"""
    needs = [tools.MOSQUITTO, tools.TINYPROXY]
    yield pytest("bridges", Variant(2, "epoll"), needs=needs, load=Load.EXCLUSIVE, without=full_only(full), workers=4)


@stage
def docs(full: bool) -> Iterator[Job]:
    """the commands of the README and of each task page, with their output; the manual's links and facts"""
    needs: list[Job | Package] = [tools.CURL, tools.JQ, tools.OPENSSL, tools.MOSQUITTO, tools.MOSQUITTO_CLIENTS, *NAMESPACES]
    needs += [tools.HAPROXY, tools.POSTGRESQL, tools.PROMETHEUS, tools.REDIS]
    if full:
        needs += KAFKA_NEEDS
    yield pytest("docs", Variant(), needs=needs, load=Load.EXCLUSIVE, without=full_only(full), workers=3)


@stage
def deploy(full: bool) -> Iterator[Job]:
    """the Dockerfile, the compose file and the Helm chart, with their containers as processes; HAProxy and rebalancing"""
    needs = [tools.HELM_AND_COMPOSE, tools.HAPROXY, tools.MOSQUITTO_CLIENTS, *NAMESPACES, *([tools.NODE] if full else [])]
    job = pytest("deploy", Variant(), needs=needs, without=full_only(full), workers=4)
    yield dataclasses.replace(job, env={**job.env, "PATH": f"{DEPLOY_TOOLS}/bin:{os.environ['PATH']}:/usr/sbin:/sbin"})


@stage
def applications(_full: bool) -> Iterator[Job]:
    """Node-RED, MQTT.js, Java and Go clients and Sparkplug, with their defaults, through a restart and a node's crash"""
    yield pytest("applications", Variant(2, "epoll"), needs=tools.APPLICATION_CLIENTS, load=Load.EXCLUSIVE, workers=2)


@stage
def package(_full: bool) -> Iterator[Job]:
    """the .deb in a clean root, the tarball, cargo package and cargo install; makes a dist build"""
    yield package_tests()
    job = pytest("package", Variant(), load=Load.EXCLUSIVE, arguments=["-k", "cargo_install"], workers=0)
    yield dataclasses.replace(job, name="package-cargo-install", needs=[tools.PYTHON, tools.MOSQUITTO_CLIENTS])


def package_tests() -> Job:
    needs = [tools.DEBOOTSTRAP, tools.PREVIOUS, tools.POSTGRESQL, tools.MOSQUITTO, tools.MOSQUITTO_CLIENTS, *NAMESPACES]
    variant, selection = Variant(build="dist"), ["-k", "not cargo_install"]
    job = pytest("package", variant, needs=needs, load=Load.EXCLUSIVE, arguments=selection, workers=0)
    return dataclasses.replace(job, name="package", env={**job.env, "CORQTT_PREVIOUS_BIN": PREVIOUS_BINARY})


@stage
def hosts(_full: bool) -> Iterator[Job]:
    """the package, the image, Compose and the chart, on real systemd, Docker and Kubernetes in namespaces; needs root"""
    needs = [tools.PREVIOUS, tools.HOSTS_ROOT, tools.KUBERNETES, tools.NSPAWN, tools.CARGO_DEB, tools.DPKG_DEV, tools.LINTIAN]
    job = pytest("hosts", Variant(), needs=needs, load=Load.EXCLUSIVE, workers=0)
    env = {**job.env, "CORQTT_PREVIOUS_BIN": PREVIOUS_BINARY, "CORQTT_TEST_ROOT": HOSTS / "root", "CORQTT_TEST_KUBERNETES": HOSTS}
    skip = machine.without_root() or machine.without_git()
    yield dataclasses.replace(job, name="hosts", needs=[] if skip else job.needs, env=env, skip=skip)


@stage
def arm64(_full: bool) -> Iterator[Job]:
    """the broker for arm64 under emulation: the protocol, restarts, and stores from this machine"""
    needs, native = [tools.ARM64, tools.QEMU, tools.IPROUTE], {"CORQTT_ARM64_BIN": ARM64_BINARY}
    emulated = {"CORQTT_BIN": ARM64_BINARY}
    for folder, store, selected, env in (
        ("wire", "fjall", "", emulated),
        # the emulator's own memory counts against that test's small memory-max
        ("behaviour", "redb", "not test_memory_that_is_full_refuses_clients", emulated),
        ("stores", "memory", "test_restart.py and not redis", emulated),
        ("small", "memory", "test_arm64.py", native),
    ):
        # Under emulation, a new fjall store takes five seconds of CPU, so few brokers can start at once.
        variant = Variant(2, "epoll", store)
        job = pytest(folder, variant, needs=needs, without=["doubles", "full"], arguments=["-k", selected], workers=2)
        yield dataclasses.replace(job, name=f"arm64-{folder}", env={**job.env, **env})


@stage
def upgrade(_full: bool) -> Iterator[Job]:
    """a rolling upgrade from the latest release, under numbered traffic; builds that release once"""
    yield rolling_upgrade(Variant())


def rolling_upgrade(variant: Variant) -> Job:
    needs = [tools.PREVIOUS, tools.OLDER, tools.REDIS, *OUTPUT_NEEDS, *NAMESPACES]
    job = pytest("upgrade", variant, needs=needs, load=Load.EXCLUSIVE, workers=0)
    return dataclasses.replace(job, env={**job.env, "CORQTT_PREVIOUS_BIN": PREVIOUS_BINARY, "CORQTT_OLDER_BIN": OLDER_BINARY})


@stage
def fuzz(_full: bool) -> Iterator[Job]:
    """each fuzz target for FUZZ_SECONDS (60)"""
    for target in re.findall(r'^\[\[bin\]\]\nname = "(.*)"', (ROOT / "fuzz/Cargo.toml").read_text(), re.MULTILINE):
        yield Job(f"fuzz-{target}", ["scripts/test/fuzz.sh", target], Load.EXCLUSIVE, [tools.FUZZERS])


@stage
def mutants(_full: bool) -> Iterator[Job]:
    """deliberate bugs in protocol, store and cluster, each of which a test must catch"""
    for name, command in MUTANT_JOBS.items():
        yield Job(name, command, Load.EXCLUSIVE, [tools.PYTHON])
