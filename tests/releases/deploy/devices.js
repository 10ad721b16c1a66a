// SPDX-License-Identifier: Apache-2.0
// MQTT.js devices with default settings: PORT DEVICES, where DEVICES is a JSON object from each name to its options.

const mqtt = require('mqtt');

const [port, devices] = process.argv.slice(2);

for (const [name, options] of Object.entries(JSON.parse(devices))) {
  const topic = `state/${name}`;
  const will = { topic, payload: 'offline', qos: 1, retain: true };
  const client = mqtt.connect(`mqtt://127.0.0.1:${port}`, { will, ...options });
  client.on('connect', () => {
    client.publish(topic, 'online', { qos: 1, retain: true }, (error) => error || console.log('up', name));
  });
  client.on('close', () => console.log('down', name));
  // Only an error from a CONNACK has a number as its code.
  client.on('error', (error) => console.log(typeof error.code === 'number' ? 'refused' : 'error', name, error.message));
  if (!('clientId' in options)) {
    // As after a reboot, which draws the default id anew.
    client.on('reconnect', () => (client.options.clientId = `mqttjs_${Math.random().toString(16).slice(2, 10)}`));
  }
}

process.stdin.on('end', () => process.exit()).resume();
