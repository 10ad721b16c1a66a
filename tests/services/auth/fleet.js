// SPDX-License-Identifier: Apache-2.0
// MQTT.js devices with default settings: PORT FILE, where FILE has a JSON object from each user name to its password.

const { readFileSync } = require('node:fs');
const mqtt = require('mqtt');

const [port, file] = process.argv.slice(2);
const devices = Object.entries(JSON.parse(readFileSync(file, 'utf8')));
const online = new Set();

for (const [username, password] of devices) {
  const client = mqtt.connect(`mqtt://127.0.0.1:${port}`, { clientId: username, username, password });
  client.on('connect', () => online.add(username).size === devices.length && console.log('all'));
  client.on('close', () => online.delete(username) && console.log('down', username));
  // Only an error from a CONNACK has a number as its code.
  client.on('error', (error) => typeof error.code === 'number' && console.log('refused', username));
}

process.stdin.on('end', () => process.exit()).resume();
