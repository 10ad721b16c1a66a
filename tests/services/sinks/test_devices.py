# SPDX-License-Identifier: Apache-2.0
"""Payloads in the forms that the manuals of Zigbee2MQTT, Tasmota and Shelly describe."""

import json

import pytest

ZIGBEE = {"battery": 97, "humidity": 48.31, "linkquality": 120, "temperature": 21, "last_seen": "2026-07-01T10:00:00.500Z"}
ZIGBEE |= {"state": "ON", "update": {"state": "idle"}, "voltage": None}
TASMOTA = {"Time": "2026-07-01T12:00:00", "DS18B20-1": {"Id": "01143C", "Temperature": 19.4}, "TempUnit": "C"}
TASMOTA |= {"ENERGY": {"TotalStartTime": "2026-01-01T00:00:00", "Total": 3.185, "Power": [45, 0]}}
SHELLY = {"src": "shellyplus1pm-a8", "dst": "shellyplus1pm-a8/events", "method": "NotifyStatus"}
SHELLY |= {"params": {"ts": 1782900000.25, "switch:0": {"id": 0, "output": False, "apower": 8.9, "aenergy": {"total": 6.532}}}}

# by device: topic, payload, and for each column its type, source and value
CASES = {
    "zigbee2mqtt": ("zigbee2mqtt/Living room", ZIGBEE, [
        ("timestamptz", "payload.last_seen", "2026-07-01T10:00:00.5+00:00"),
        ("text", "topic.2", "Living room"),
        ("real", "payload.temperature", 21),
        ("bool", "payload.state", True),
        ("int", "payload.voltage", None),
        ("bool", "payload.contact", None),
    ]),
    "tasmota": ("tele/plug/SENSOR", TASMOTA, [
        ("timestamptz", "payload.Time", "2026-07-01T10:00:00+00:00"),
        ("timestamptz", "payload.ENERGY.TotalStartTime", "2025-12-31T23:00:00+00:00"),
        ("numeric", "payload.DS18B20-1.Temperature", 19.4),
        ("int", "payload.ENERGY.Power.0", 45),
    ]),
    "tasmota-power": ("stat/plug/POWER", "OFF", [
        ("bool", "payload", False),
        ("text", "payload", "OFF"),
        ("jsonb", "payload", "OFF"),
    ]),
    "shelly": ("shellyplus1pm-a8/events/rpc", SHELLY, [
        ("timestamptz", "payload.params.ts as epoch-s", "2026-07-01T10:00:00.25+00:00"),
        ("float8", "payload.params.switch:0.apower", 8.9),
        ("bool", "payload.params.switch:0.output", False),
    ]),
    "shelly-gen1": ("shellies/shellyplug-s-7A/relay/0/power", "12.40", [("real", "payload", 12.4), ("int", "topic.4", 0)]),
    "shelly-gen1-relay": ("shellies/shelly1-7A/relay/0", "on", [("bool", "payload", True)]),
}  # fmt: skip
BERLIN = {"time-zone": "Europe/Berlin", "topics": ["#"]}


@pytest.mark.parametrize("device", CASES)
def test_rows(start, new_table, device):
    topic, payload, columns = CASES[device]
    table = new_table(", ".join(f"c{at} {kind}" for at, (kind, _, _) in enumerate(columns)))
    site = start(table.sink({f"c{at}": source for at, (_, source, _) in enumerate(columns)}, **BERLIN))
    site.publish(topic, payload if isinstance(payload, str) else json.dumps(payload))
    site.drain()
    assert [list(row.values()) for row in table.rows()] == [[value for _, _, value in columns]]


def test_points(start, measurement):
    site = start(measurement.sink(tags={"device": "topic.2"}, time="payload.Time", **BERLIN))
    site.publish("tele/plug/SENSOR", json.dumps(TASMOTA))
    site.drain()
    point = {"time": 1782900000 * 10**9, "device": "plug", "DS18B20-1_Id": "01143C", "DS18B20-1_Temperature": 19.4, "TempUnit": "C"}
    energy = {"ENERGY_TotalStartTime": "2026-01-01T00:00:00", "ENERGY_Total": 3.185, "ENERGY_Power_0": 45, "ENERGY_Power_1": 0}
    assert measurement.rows() == [point | energy]
