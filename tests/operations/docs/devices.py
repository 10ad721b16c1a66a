# SPDX-License-Identifier: Apache-2.0
"""A user's program with paho at its defaults, for the broker of a page's task."""

import queue

from paho.mqtt import client as mqtt

from harness import DEADLINE
from harness.transport import LOOPBACK


class Device:
    """Logs in to the checkout's broker. `options` go to paho's `Client`."""

    def __init__(self, checkout, username=None, password=None, port=1883, **options):
        self._answers, self._messages = queue.SimpleQueue(), queue.SimpleQueue()
        self._client = client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, **options)
        client.on_connect = lambda _client, _data, _flags, reason, _properties: self._answers.put(reason)
        client.on_subscribe = lambda _client, _data, _id, reasons, _properties: self._answers.put(reasons[0])
        client.on_publish = lambda _client, _data, _id, reason, _properties: self._answers.put(reason)
        client.on_message = lambda _client, _data, message: self._messages.put(message)
        client.username_pw_set(username, password)
        with checkout.inside():
            client.connect(LOOPBACK, port)
            client.loop_start()
        checkout.callback(self.close)
        self._expect_success()

    def subscribe(self, topic_filter):
        self._client.subscribe(topic_filter, qos=1)
        self._expect_success()

    def publish(self, topic):
        self._client.publish(topic, "on", qos=1)
        self._expect_success()

    def receive(self):
        return self._messages.get(timeout=DEADLINE)

    def close(self):
        self._client.disconnect()
        self._client.loop_stop()

    def _expect_success(self):
        reason = self._answers.get(timeout=DEADLINE)
        assert not reason.is_failure, reason
