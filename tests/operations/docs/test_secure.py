# SPDX-License-Identifier: Apache-2.0
"""The examples of the manual's group Secure work as written."""

import base64
import contextlib
import hmac
import json

import pytest
from paho.mqtt.client import MQTTv5

from harness.manual.examples import Examples, forwarded
from harness.servers.redis import Redis
from harness.servers.service import Reply, Service
from operations.docs.devices import Device
from operations.docs.prerequisites import LOGIN, WITH_SETTINGS, check, log_in, start_postgres, supply

LISTENERS = Examples("listeners.md")
ACCESS = Examples("access.md")
SOURCES = Examples("auth-sources.md")
TENANTS = Examples("tenants.md")
LOGIN.run_by("docker exec", "releases/hosts/test_image.py::test_a_year_of_one_container")
ANN = "-u ann -P change-me"
TYPED_TWICE = "another password\n" * 2
RELOADED = "grep 'users read again of=dashboard' /var/lib/service.log"


def may_publish(checkout, login, topic):
    """mosquitto_pub fails at a refused login, and only warns of a refused message."""
    return checkout.succeeds(f"mosquitto_pub -V 5 {login} -t {topic} -m on -q 1") and not checkout.printed()


def expect_rules_of_ann(checkout, login=ANN):
    assert may_publish(checkout, login, "plant/boiler")
    assert not may_publish(checkout, login, "office/door")
    assert not may_publish(checkout, "-u ann -P guess", "plant/boiler")


@LISTENERS.runs("TLS", "Accept clients from other machines")
def test_listeners(checkout):
    certificate, settings, broker, clients = LISTENERS["TLS"]
    checkout.run(certificate)
    checkout.write(settings, "corqtt.yml")
    assert "listener: tls 127.0.0.1:8883" in checkout.run(f"{broker.text.strip()} --check")
    checkout.serve(broker)
    checkout.run(clients)
    checkout.run(*LISTENERS["Accept clients from other machines"])
    assert "AUTHENTICATION IS OFF" in checkout.run("corqtt --auth-way=0 --auth-path=users.yml --check | tail -n 1")

    supply(checkout, {"clients-ca.pem": "ca.pem", "revoked.pem": "crl.pem", "web.pem": "server.pem", "web.key": "server.key"})
    assert check(checkout, *LISTENERS["Client certificates"]).count("listener:") == 1
    assert check(checkout, *LISTENERS["Several listeners"]).count("listener:") == 4


@LISTENERS.runs("Topic rewriting")
def test_old_firmware_keeps_its_layout(checkout):
    settings, clients = LISTENERS["Topic rewriting"]
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(clients)
    assert "evse/+kind/+id to cp/+id/+kind" in checkout.run(f"{WITH_SETTINGS} --check")

    charger, backend = Device(checkout, port=1884), Device(checkout)
    charger.subscribe("evse/+/8")
    backend.subscribe("cp/8/+")
    charger.publish("evse/state/8")
    assert (charger.receive().topic, backend.receive().topic) == ("evse/state/8", "cp/8/state")


@ACCESS.runs("First example", "Users file", "Change a password without an outage")
def test_a_users_file(checkout):
    broker, clients = ACCESS["First example"]
    checkout.serve(broker)
    checkout.run(clients, fails="guess")
    checkout.run(ACCESS["Users file"][1], repeat="mosquitto_pub")
    checkout.run(*ACCESS["Change a password without an outage"], repeat="mosquitto_pub")

    checkout.write(*ACCESS["Anonymous clients"], "users.yml", append=True)
    checkout.run(f"cat >> users.yml <<'END'\n{ACCESS['Rules'][0].text}END")
    checkout.run("echo change-me | corqtt passwd users.yml bob")
    checkout.wait_until("mosquitto_pub -u bob -P change-me -t plant/bob/status -m on")
    assert may_publish(checkout, "-u bob -P change-me", "plant/bob/status")
    assert not may_publish(checkout, "-u bob -P change-me", "plant/ann/status")
    assert "(mid: 1): 0, 128" in checkout.run("mosquitto_sub -t 'public/#' -t 'plant/#' -E -d")


@ACCESS.runs("Import users", "The user name as the client id")
def test_a_fleet_is_imported_and_keeps_its_ids(checkout):
    devices, clients = ACCESS["Import users"]
    checkout.write(*ACCESS["Roles"], "users.yml")
    checkout.serve(ACCESS["First example"][0])
    checkout.write(devices, "devices.csv")
    log_in(checkout)
    checkout.run(clients)

    pump = '-i pump-2 -u pump-1 -P "$(password pump-1)"'
    assert may_publish(checkout, pump, "plant/pump-1/state")
    assert not may_publish(checkout, pump, "plant/pump-2/state")

    def device(user, **options):
        return Device(checkout, user, checkout.run(f"password {user}").strip(), **options)

    archive, pump = device("archive"), device("pump-1")
    archive.subscribe("plant/+/mode")
    pump.publish("plant/pump-2/mode")
    pump.publish("plant/pump-1/mode")
    assert archive.receive().topic == "plant/pump-1/mode"
    archive.close()
    pump.close()

    settings, clients = ACCESS["The user name as the client id"]
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(clients)
    # no role replaces the id of archive, so without the listener it would keep pump-2 out
    archive = device("archive", client_id="pump-2")
    archive.subscribe("plant/+/mode")
    device("pump-2").publish("plant/pump-2/mode")
    assert archive.receive().topic == "plant/pump-2/mode"


@ACCESS.runs("Who published")
def test_a_subscriber_learns_who_has_published(checkout):
    settings, clients = ACCESS["Who published"]
    checkout.run(ACCESS["First example"][0].commands()[0].text)
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(clients)

    # only MQTT 5 has properties; the publisher speaks paho's default, 3.1.1
    kitchen = Device(checkout, "ann", "change-me", protocol=MQTTv5)
    kitchen.subscribe("plant/orders/2")
    Device(checkout, "ann", "change-me", client_id="till-2").publish("plant/orders/2")
    assert kitchen.receive().properties.UserProperty == [("corqtt-client-id", "till-2"), ("corqtt-username", "ann")]


@SOURCES.runs("Redis")
def test_users_in_redis(checkout):
    with checkout.inside():
        redis = checkout.enter_context(contextlib.closing(Redis()))
        checkout.enter_context(forwarded(6379, redis.port))
    source, broker, clients = SOURCES["Redis"]
    checkout.write(source, "redis.yml")
    checkout.serve(broker)
    log_in(checkout)
    checkout.run(clients)
    expect_rules_of_ann(checkout)


@pytest.mark.full
@SOURCES.runs("MySQL and PostgreSQL")
def test_users_in_postgresql(checkout):
    postgres = start_postgres(checkout)
    postgres.sql("ALTER USER corqtt PASSWORD 'change-me'")
    postgres.allow_changes()
    source, broker = SOURCES["MySQL and PostgreSQL"]
    checkout.write(source, "sql.yml")
    checkout.serve(broker)
    log_in(checkout)
    checkout.run("echo change-me | corqtt ctl users add ann --acl 'plant/#=readwrite'")
    expect_rules_of_ann(checkout)


def test_users_of_an_http_service(checkout):
    with checkout.inside():
        service = checkout.enter_context(contextlib.closing(Service()))
        checkout.enter_context(forwarded(9000, service.port))
    answers = [
        ("/mqtt/auth", {"user": "ann", "password": "change-me"}, '{"result":"allow"}'),
        ("/mqtt/acl", {"user": "ann"}, '{"plant/#":3}'),
    ]
    service.reply = lambda request: next(
        (Reply(200, body) for path, fields, body in answers if (request.path, request.fields) == (path, fields)), Reply(403)
    )
    checkout.write(*SOURCES["HTTP service"], "http.yml")
    checkout.serve("corqtt --auth-way=username --auth-ds=http --auth-path=http.yml")
    expect_rules_of_ann(checkout)


def signed(claims, secret):
    def encoded(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    content = encoded(b'{"alg":"HS256"}') + b"." + encoded(claims.encode())
    return (content + b"." + encoded(hmac.digest(secret.encode(), content, "sha256"))).decode()


def issue_token(checkout):
    """Writes the page's jwt.yml and its secret, and returns ann's token."""
    claims, source, _ = SOURCES["JSON Web Tokens"]
    checkout.write(source, "jwt.yml")
    secret = checkout.run("openssl rand -hex 32 | tee jwt.secret").strip()
    # the page's token would expire one day
    return signed(json.dumps(json.loads(claims.text) | {"exp": 2**32 - 1}), secret)


@SOURCES.runs("JSON Web Tokens")
def test_devices_send_their_tokens_in_both_ways(checkout):
    token = issue_token(checkout)
    checkout.run(f"token={token}; echo 'username-from-token: true' >> jwt.yml")
    checkout.serve("corqtt --auth-way=username --auth-ds=jwt --auth-path=jwt.yml")
    checkout.run(SOURCES["JSON Web Tokens"][-1])

    display = Device(checkout, token)
    display.subscribe("plant/pump")
    Device(checkout, "unused", token).publish("plant/pump")
    assert display.receive().topic == "plant/pump"
    assert token not in checkout.broker.printed()


def test_a_token_and_several_sources(checkout):
    token = issue_token(checkout)
    checkout.write(SOURCES["MySQL and PostgreSQL"][0], "sql.yml")
    checkout.run("echo change-me | corqtt passwd users.yml archive --acl 'plant/#=readwrite'")
    archive = "-u archive -P change-me -t plant/meter -q 1"
    checkout.serve("corqtt --auth-way=username --auth-ds=file --auth-path=users.yml")
    checkout.run(f"mosquitto_sub {archive} -i archive -c -E && mosquitto_pub {archive} -m queued")
    checkout.write(*SOURCES["Several sources"], "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    assert checkout.run(f"mosquitto_sub {archive} -i archive -c -C 1") == "queued\n"
    expect_rules_of_ann(checkout, f"-u ann -P {token}")
    assert may_publish(checkout, "-u archive -P change-me", "plant/boiler")
    assert not may_publish(checkout, "-p 1884 -u archive -P change-me", "plant/boiler")
    expect_rules_of_ann(checkout, f"-u {token}")
    assert token not in checkout.broker.printed()


@TENANTS.runs()
def test_tenants(checkout):
    broker, *commands = TENANTS.blocks
    checkout.serve(broker)
    log_in(checkout)
    for block in commands:
        checkout.run(block, repeat="tenants show")

    pump = '-u pump -P "$(cat pump.password)"'
    for command, is_admitted in (("suspend", False), ("resume", True), ("delete", False)):
        checkout.run(f"corqtt ctl tenants {command} acme --yes")
        assert may_publish(checkout, pump, "status") == is_admitted


@LOGIN.runs("First login", "Log in from a shell", "Tokens", 'passwd "data/')
def test_logins_of_operators(checkout):
    checkout.serve()
    log_in(checkout)
    checkout.run(*LOGIN["Log in from a shell"])
    checkout.run(*LOGIN['passwd "data/'], typed=TYPED_TWICE)

    token, tokens_file = LOGIN["Tokens"]
    checkout.run(token)
    checkout.write(tokens_file, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run("echo another password | corqtt ctl login")
    # the header makes the request count as remote
    scrape = "curl -sf -H 'Via: proxy' localhost:8080/metrics"
    assert not checkout.succeeds(scrape)
    assert checkout.succeeds(f'{scrape} -H "Authorization: Bearer $(cat prometheus.token)"')

    supply(checkout, {name: name for name in ("server.pem", "server.key")})
    checkout.write(*LOGIN["Other machines and origins"], "corqtt.yml")
    checkout.serve(WITH_SETTINGS, ("https://127.0.0.1:8080",))


@pytest.mark.full
@pytest.mark.servers(1)
@LOGIN.runs("sudo corqtt dashboard passwd")
def test_a_lost_password_is_reset_on_a_server(servers):
    of_package, of_init = LOGIN["sudo corqtt dashboard passwd"]
    server = servers.terminal_on(1)
    server.run(of_package, typed=TYPED_TWICE)
    # trying the password until it works would lock the user out
    server.wait_until(RELOADED)
    servers.run_on(1, "echo another password | HOME=/var/lib corqtt ctl login")

    servers.run("corqtt init site c01=10.0.0.1")
    servers.run(
        "tar -cC site/c01 . | ssh 10.0.0.1 'tar -xC /etc/corqtt && chown -R corqtt: /etc/corqtt && systemctl restart corqtt'"
    )
    server.run(of_init, typed="a third password\n" * 2)
    server.wait_until(RELOADED)
    servers.terminal.run("echo a third password | corqtt ctl login --url https://10.0.0.1:8080 --ca-cert site/ca.pem")
