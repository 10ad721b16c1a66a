// SPDX-License-Identifier: Apache-2.0
// MQTT.js clients: SCENARIO VERSION PORT... Each reconnect goes to the next port.

import mqtt from 'mqtt';

const [scenario, version, ...ports] = process.argv.slice(2);

function connect(name, options) {
  const servers = ports.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
  const client = mqtt.connect({ servers, protocolVersion: Number(version), ...options });
  client.on('connect', (connack) => console.log('connected', name, connack.sessionPresent ? 'resumed' : 'fresh'));
  client.on('close', () => console.log('closed', name));
  client.on('disconnect', (packet) => console.log('disconnect', name, packet.reasonCode));
  // Only an error from a CONNACK has a number as its code.
  client.on('error', (error) => console.log(typeof error.code === 'number' ? 'refused' : 'error', name, error.message));
  client.on('message', (topic, payload) => console.log('got', name, topic, payload.toString()));
  return client;
}

const scenarios = {
  echo() {
    const client = connect('echo');
    client.subscribe('in/#');
    client.on('message', (topic, payload) => client.publish(`out/${topic}`, payload));
  },

  async overlap() {
    const client = connect('global');
    for (const [at, filter] of ['in/#', 'in/+'].entries()) {
      await client.subscribeAsync(filter, { properties: { subscriptionIdentifier: at + 1 } });
    }
    console.log('subscribed');
  },

  async persistent() {
    const clients = Array.from({ length: 16 }, (_, at) =>
      connect(`device${at}`, { clientId: `device${at}`, clean: false, properties: { sessionExpiryInterval: 3600 } }),
    );
    await Promise.all(clients.map((client) => client.subscribeAsync('in/#', { qos: 1 })));
    console.log('subscribed');
  },

  async aliases() {
    const client = connect('publisher', { autoAssignTopicAlias: true });
    let withoutTopic = 0;
    client.on('packetsend', (packet) => (withoutTopic += packet.cmd === 'publish' && packet.topic === ''));
    await new Promise((resolve) => client.once('connect', resolve));
    for (let at = 0; at < 3000; at++) {
      const topic = `plant/hall-7/machine-${String(at).padStart(4, '0')}/voltage`;
      // The first message sets the alias, and the second uses it.
      await Promise.all([1, 2].map(() => client.publishAsync(topic, topic, { qos: 1 })));
    }
    console.log('published', withoutTopic);
  },
};

process.stdin.on('end', () => process.exit()).resume();
await scenarios[scenario]();
