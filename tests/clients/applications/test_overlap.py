# SPDX-License-Identifier: Apache-2.0
"""One client subscribes to `in/#` and `in/+`. Node-RED needs a PUBLISH for each; the others would pass on both."""

import pytest

from clients.applications.programs import autopaho, hivemq, mqtt_js, node_red, paho_java, paho_python
from harness import V5, V311, VERSION_NAMES

pytestmark = pytest.mark.full

FILTERS = ("in/#", "in/+")
MODES = ("each", "each-identifiers", "global", "global-identifiers")
LIBRARIES = [(hivemq, "each"), (hivemq, "global"), *((each, mode) for each in (paho_java, paho_python, autopaho) for mode in MODES)]


def expect_each_message_once(program, sender, callbacks):
    for qos in (0, 1):
        topic = f"in/qos{qos}"
        for number in range(20):
            sender.publish(topic, str(number), qos)
        sender.publish(f"{topic}-end", "end", qos)
        for callback in callbacks:
            program.expect(f"got {callback} {topic}-end")
            assert program.events(f"got {callback} {topic}") == [str(number) for number in range(20)]


@pytest.mark.parametrize("version", [V311, V5], ids=VERSION_NAMES.get)
def test_overlapping_nodes_of_node_red_get_each_message_once(spawn, run, connect, tmp_path, version):
    broker = spawn()
    sender = connect(broker)
    sender.publish("in/kept", "kept", 1, retain=True)
    program = run(node_red(tmp_path, broker.port, version, *FILTERS))
    # Each SUBSCRIBE brings the retained message. Without identifiers both nodes take both.
    copies = 1 if version == V5 else 2
    for each in FILTERS:
        program.expect(f"got {each} in/kept", copies)
    expect_each_message_once(program, sender, FILTERS)
    assert [len(program.events(f"got {each} in/kept")) for each in FILTERS] == [copies, copies]


@pytest.mark.parametrize(("library", "mode"), LIBRARIES)
def test_each_callback_of_a_library_gets_each_message_once(spawn, run, connect, library, mode):
    broker = spawn()
    program = run(library(broker.port, mode, *FILTERS))
    program.expect("subscribed")
    expect_each_message_once(program, connect(broker), FILTERS if "each" in mode else ["global"])


def test_mqtt_js_with_identifiers_gets_each_message_once(spawn, run, connect):
    broker = spawn()
    program = run(mqtt_js("overlap", V5, broker.port))
    program.expect("subscribed")
    expect_each_message_once(program, connect(broker), ["global"])
