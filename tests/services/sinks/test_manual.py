# SPDX-License-Identifier: Apache-2.0
"""The manual's recipes for sinks work as written."""

import json

import pytest
import yaml

from harness.broker import ROOT
from harness.manual.pages import Page
from harness.servers.databases import LOGIN
from harness.waiting import until
from services.sinks.test_devices import TASMOTA, ZIGBEE

UPLINK = {"end_device_ids": {"device_id": "eui-1"}, "received_at": "2026-07-01T10:00:00.123456789Z"}
DECODED = {"f_port": 1, "decoded_payload": {"soil": {"moisture": 31}}, "rx_metadata": [{"rssi": -87}]}
READINGS = [{"id": name, "v": 12, "q": is_good, "t": 1782900000000} for name, is_good in (("a", True), ("b", False), ("c", True))]
# by heading: the topic, payloads, a query and its answer
RECIPES = {
    "Zigbee2MQTT": (
        "zigbee2mqtt/Living room",
        [ZIGBEE | {"temperature": 20}, ZIGBEE, {"contact": True}],
        "SELECT device, celsius FROM rooms",
        "Living room|21\n",
    ),
    "Tasmota": (
        "tele/plug/SENSOR",
        [{"Time": "2026-07-01T11:00:00", "Switch1": "ON"}, TASMOTA],
        "SELECT device, Total, Power_0 FROM energy",
        [{"time": 1782900000 * 10**9, "device": "plug", "Total": 3.185, "Power_0": 45}],
    ),
    "The Things Stack": (
        "v3/farm@ttn/devices/eui-1/up",
        [UPLINK | {"uplink_message": message} for message in (DECODED, {"f_port": 1}, DECODED | {"f_port": 2, "rx_metadata": []})],
        "SELECT * FROM uplinks",
        [{"time": 1782900000123456789, "device": "eui-1", "rssi": -87, "soil_moisture": 31}],
    ),
    "An array of readings": (
        "iotgateway",
        [{"timestamp": 1782900000123, "values": READINGS}],
        "SELECT extract(epoch FROM time)::int, tag, value FROM tags",
        "1782900000|a|12\n1782900000|c|12\n",
    ),
}


@pytest.mark.parametrize("heading", RECIPES)
def test_a_recipe(start, postgres, new_table, measurement, heading):
    *create, conf = Page(ROOT / "docs/sinks.md").code_by_heading()[heading]
    (sink,), (topic, payloads, query, expected) = yaml.safe_load(conf)["sinks"], RECIPES[heading]
    if create:
        name = sink["name"]
        postgres.sql(f"{create[0]} GRANT ALL ON {name} TO {LOGIN}; GRANT CREATE ON SCHEMA public TO {LOGIN}")
        sink["postgresql"] |= {key: new_table().sink()["postgresql"][key] for key in ("url", "password-file")}
    else:
        sink["influxdb"] = measurement.sink(more={"measurement": sink["name"]})["influxdb"]
    site = start(sink)
    for payload in payloads:
        site.publish(topic, json.dumps(payload))
    until(
        lambda: site.report(sink["name"]),
        lambda of: of["out"]["messages"] + of["out"]["skipped"]["no-rule"] == len(payloads),
        "all",
    )
    assert (postgres if create else measurement.server).sql(query) == expected
