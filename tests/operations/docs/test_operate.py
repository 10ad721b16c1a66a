# SPDX-License-Identifier: Apache-2.0
"""The examples of the group "Operate", beside those in test_runbooks.py and test_production.py."""

import contextlib
import os
import signal

import pytest

from harness import Deadline
from harness.containers import Container
from harness.manual.checkout import PATH
from harness.manual.examples import Examples, Terminal
from harness.manual.production import MESSAGES
from harness.namespaces import Namespaces

TROUBLESHOOTING, OPERATIONS = Examples("troubleshooting.md"), Examples("operations.md")
MONITORING, CLUSTER, CONTAINERS = Examples("monitoring.md"), Examples("cluster.md"), Examples("containers.md")
STORAGE, BACKUP = Examples("storage.md"), Examples("backup.md")

OPERATIONS.run_by(
    "Run under systemd", "releases/hosts/test_package.py::test_the_package_takes_over_from_a_unit_that_was_installed_by_hand"
)
OPERATIONS.cannot_run(
    "dpkg -i", "the servers have no dpkg database; releases/upgrade/test_rolling.py replaces their binaries in that order"
)
CONTAINERS.run_by("docker build", "releases/hosts/test_image.py::test_a_year_of_one_container")
CONTAINERS.run_by("docker compose", "releases/hosts/test_image.py::test_a_year_of_compose")
for key in ("docker cp", "docker exec -it"):
    CONTAINERS.run_by(key, "releases/hosts/test_image.py::test_a_year_of_one_container")
for test, keys in {
    "test_install_change_a_setting_mistype_one_and_evict_a_pod": ("Helm chart", "Change settings", "Reach the broker from outside"),
    "test_scale_up_and_down_and_enlarge_the_volumes": ("Scale the cluster", "Enlarge the volumes"),
    "test_grow_from_a_single_broker_to_a_cluster": ("Grow from a single broker to a cluster",),
    "test_back_up_and_restore": ("Back up and restore", "kubectl debug", "exec -it mq-corqtt-0"),
    "test_helm_template_applied_twice": ("--skip-tests",),
}.items():
    for key in keys:
        CONTAINERS.run_by(key, f"releases/hosts/test_chart.py::{test}")

# Stands in for the next release's package, with the binary under test.
PACKAGE = """mkdir -p package/DEBIAN package/usr/bin
ln -s "$(command -v corqtt)" package/usr/bin/corqtt
printf '%s\\n' 'Package: corqtt' 'Version: 1' 'Architecture: all' > package/DEBIAN/control
chmod -R go=rX package
dpkg-deb --build package corqtt_1_all.deb"""


@STORAGE.runs("Storage", "Embedded stores", "Damaged disks", "Offline tools")
def test_a_queue_outlasts_a_restart_and_a_change_of_the_store(checkout):
    fill, take = STORAGE["Storage"]
    checkout.serve()
    checkout.run(fill)
    checkout.run(*STORAGE["Damaged disks"])
    checkout.broker.interrupt()
    for block in STORAGE["Offline tools"]:
        checkout.run(block)
    for broker in ("corqtt", "corqtt --storage-path=new"):
        checkout.serve(broker)
        checkout.run(take)
    checkout.serve(*STORAGE["Embedded stores"])
    assert (checkout.directory / "store/fjall").is_dir()


@STORAGE.runs("Redis")
def test_the_broker_is_content_with_the_recommended_redis(checkout):
    settings, broker = STORAGE["Redis"]
    checkout.write(settings, "redis.conf")
    checkout.start("redis-server redis.conf")
    checkout.wait_until("redis-cli ping")
    checkout.serve(broker)
    checkout.run("mosquitto_pub -q 1 -r -t a -m b")
    assert ":c01:" in checkout.run("redis-cli keys '*'")
    assert [line for line in checkout.broker.printed().splitlines() if "redis" in line.lower() and " INFO " not in line] == []


@pytest.mark.full
@CLUSTER.runs("On one machine")
def test_two_nodes_that_are_started_by_hand_form_a_cluster(checkout):
    first, second = CLUSTER["On one machine"]
    checkout.serve(first)
    checkout.start(second)
    checkout.wait_until("curl -sf localhost:8081/readyz")
    checkout.run("mosquitto_pub -p 1885 -q 1 -r -t a -m crossed")
    assert checkout.run("mosquitto_sub -p 1883 -t a -C 1") == "crossed\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="containers need root")
@CONTAINERS.runs()
def test_a_user_that_is_added_in_the_container_gets_in(tmp_path):
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Namespaces(1)))
        stack.callback(os.umask, os.umask(0o022))
        (volume := tmp_path / "volume").mkdir()
        container = Container(tmp_path / "container", network, 0, hostname="3f2a9c", mounts={"/data": volume})
        stack.callback(container.stop, signal.SIGKILL)
        container.await_log("server started")
        # the container's own network stands in for the published ports
        terminal = stack.enter_context(Terminal(network.prefix(0), tmp_path, {"PATH": PATH}))
        enter = f"nsenter --target={container.process.pid} --mount --root --wd --setuid=1000 --setgid=1000"
        terminal.run(f'docker() {{ [ "$1 $2 $3" = "exec -i corqtt" ] && {enter} "${{@:4}}"; }}')
        terminal.run(*CONTAINERS["docker exec -i corqtt"], repeat="mosquitto_pub")


@TROUBLESHOOTING.runs("Troubleshooting")
def test_the_first_command_finds_why_a_device_gets_nothing(checkout):
    device, question = TROUBLESHOOTING["Troubleshooting"]
    checkout.serve()
    checkout.start(device)
    checkout.await_subscription("home/Lamp/set")
    checkout.run(question, repeat="ctl why")


@pytest.mark.full
@TROUBLESHOOTING.runs("A device's messages do not arrive", "A device cannot connect")
@MONITORING.runs("Monitoring", "Health checks", "`$SYS` topics")
@OPERATIONS.runs("Log in", "End abandoned sessions", "Delete retained messages", "Upgrade")
@BACKUP.runs("Backup and restore")
def test_a_new_cluster_answers_as_the_pages_show(site):
    terminal = site.terminal
    for page, headings in (
        (MONITORING, ("Monitoring", "Health checks", "`$SYS` topics")),
        (BACKUP, ("Backup and restore",)),
        (OPERATIONS, ("Log in", "End abandoned sessions", "Delete retained messages")),
    ):
        for heading in headings:
            terminal.run(*page[heading])
    assert site.ctl("retained 'plant/#'") == []

    check, _, status = OPERATIONS["Upgrade"]
    server = site.terminal_on(1)
    server.run(PACKAGE)
    server.run(check)
    deadline = Deadline("the nodes have compared the users that the setup has added")
    while "it differs from" in site.run("corqtt ctl status --wait"):
        deadline.pause()
    terminal.run(status)

    terminal.run(*TROUBLESHOOTING["A device's messages do not arrive"], fails="ctl why", repeat="ctl why")
    note = site.run("corqtt ctl status | grep -A1 publish-denied")
    assert 'client "sensor-1", user "sensor-1", from 10.0.0.4, 1 published message' in note
    findings = site.run("corqtt ctl why sensor-1 --json 2> /dev/null | jq -r '.findings[].cause' || true")
    assert findings.split() == ["publish-refused", "no-session", "disconnected"]
    trace = terminal.start(*TROUBLESHOOTING["A device cannot connect"])
    deadline = Deadline("the trace has begun")
    while "tracing" not in trace.printed():
        deadline.pause()
    assert not terminal.succeeds("mosquitto_pub -h 10.0.0.1 -p 8883 -t a -m b")
    trace.expect()


@pytest.mark.servers(1)
@OPERATIONS.runs("Change settings")
@BACKUP.runs("Restore a broker")
def test_a_single_broker_takes_new_settings_and_is_restored(servers):
    site = servers
    site.run("corqtt init site c01=10.0.0.1")
    site.run("tar -cC site/c01 . | ssh 10.0.0.1 'tar -xC /etc/corqtt && chown -R corqtt: /etc/corqtt && systemctl restart corqtt'")
    site.run("corqtt ctl login --url https://10.0.0.1:8080 --ca-cert site/ca.pem < site/admin.password")
    server = site.terminal_on(1)
    server.run("echo 'log: {level: debug}' >> /etc/corqtt/corqtt.yml")
    server.run(*OPERATIONS["Change settings"])
    site.queue_messages(1)
    assert " DEBUG " in site.log(1)

    server.run("mount -t tmpfs none /srv")
    site.run("corqtt backup - | ssh 10.0.0.1 'cat > /srv/monday.backup'")
    site.run("corqtt ctl kick archive --end-session --yes")
    server.run(*BACKUP["Restore a broker"])
    assert site.mqtt("sub", 1, f"-i archive -c -C {len(MESSAGES)}").splitlines() == MESSAGES
