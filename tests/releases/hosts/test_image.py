# SPDX-License-Identifier: Apache-2.0
"""The image and the compose file under a real Docker."""

import pytest

from harness.manual.examples import Examples
from releases.hosts.docker import build_image
from releases.hosts.ledger import Ledger

pytestmark = pytest.mark.timeout(1800)

CONTAINERS = Examples("containers.md")
ANN = ("ann", "change-me")
HEALTHY = "[ $(docker inspect --format '{{.State.Health.Status}}' corqtt) = healthy ]"
NODES = ("node1", "node2", "node3")


@CONTAINERS.runs("docker build", "docker exec -i corqtt", "docker cp", "docker exec -it")
def test_a_year_of_one_container(box, current, previous):
    for release in (current, previous):
        build_image(box, release)
    terminal = box.terminal(current.clone)
    [block] = CONTAINERS["docker build"]
    build, start = (command.text for command in block.commands())
    terminal.run(block.replace(build, ""))
    box.wait_until(HEALTHY)
    assert "not authorised" in terminal.run("mosquitto_pub -t a -m b", fails="mosquitto_pub")
    terminal.run(*CONTAINERS["docker exec -i corqtt"], repeat="mosquitto_pub")

    terminal.run(*CONTAINERS["docker cp"])
    passwords = f"{terminal.run('cat initial-password').strip()}\na password of my own\n"
    failed = box.attempt("docker exec -i -e XDG_CONFIG_HOME=/etc corqtt corqtt ctl login", stdin=passwords)
    assert (failed.returncode, "the password is unchanged" in failed.stderr) == (1, True)
    terminal.run(*CONTAINERS["docker exec -it"], typed=f"{passwords}a password of my own\n")
    assert "ann" in box.run("docker exec corqtt corqtt ctl users")
    terminal.run(*Examples("dashboard.md")["docker exec"], typed="a password to reset\n" * 2)
    box.wait_until("echo 'a password to reset' | docker exec -i corqtt corqtt ctl login")

    with Ledger(box, [("127.0.0.1", 1883)], ANN) as ledger:
        for step, release in (("a rollback", previous), ("an upgrade", current)):
            assert box.run("docker stop corqtt >/dev/null; docker wait corqtt; docker rm corqtt") == "0\ncorqtt\n"
            box.run(start.replace(current.image, release.image))
            ledger.check(step)
        box.run("docker kill corqtt; docker start corqtt")
        ledger.check("a kill")
        box.run("docker exec corqtt corqtt ctl clients")


@CONTAINERS.runs("docker compose up --build")
def test_a_year_of_compose(box, current, previous):
    for release in (current, previous):
        build_image(box, release)
    [block] = CONTAINERS["docker compose up --build"]
    addresses = [("127.0.0.1", port) for port in (1883, 1885, 1887)]

    def install(release):
        terminal = box.terminal(release.clone)
        terminal.run(block.replace(" --build", ""), typed=f"{ANN[1]}\n" * 2)
        terminal.run("docker compose up --detach --wait")
        return terminal

    def expect_version(release):
        for node in NODES:
            assert terminal.run(f"docker compose exec -T {node} corqtt --version").split()[1] == release.version

    terminal = install(previous)
    with Ledger(box, addresses, ANN) as ledger:
        # the way of install.md, with the new release's file
        terminal.run(f"cp {current.clone}/configs/docker/compose.yml .")
        for node in NODES:
            terminal.run(f"docker compose up --detach --wait {node}")
            ledger.check(f"a new image for {node}")
        expect_version(current)

        terminal.run("docker compose down && docker compose up --detach --wait")
        ledger.check("down and up")
        box.reboot()
        ledger.check("a reboot")

    box.run(f"cd {previous.clone}/configs/docker; docker compose down --volumes")
    terminal = install(current)
    expect_version(current)
    for address in addresses:
        with Ledger(box, [address], ANN):
            pass
