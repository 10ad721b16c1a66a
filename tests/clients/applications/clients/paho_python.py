# SPDX-License-Identifier: Apache-2.0
"""Paho's Python client: PORT MODE FILTER... It prints what each callback gets.

MODE has "each" or "global", and perhaps "identifiers".
"""

import sys

import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties


def printer(callback):
    return lambda _client, _data, message: print("got", callback, message.topic, message.payload.decode(), flush=True)


def main(port, mode, *filters):
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
    unanswered = set()

    def on_connect(*_):
        for identifier, each in enumerate(filters, 1):
            properties = Properties(PacketTypes.SUBSCRIBE)
            if "identifiers" in mode:
                properties.SubscriptionIdentifier = identifier
            if "each" in mode:
                client.message_callback_add(each, printer(each))
            unanswered.add(client.subscribe(each, 1, properties=properties)[1])

    def on_subscribe(_client, _data, packet_id, *_):
        unanswered.remove(packet_id)
        if not unanswered:
            print("subscribed", flush=True)

    client.on_connect, client.on_subscribe, client.on_message = on_connect, on_subscribe, printer("global")
    client.connect("127.0.0.1", int(port))
    client.loop_start()
    sys.stdin.read()


if __name__ == "__main__":
    main(*sys.argv[1:])
