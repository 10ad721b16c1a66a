// SPDX-License-Identifier: Apache-2.0
// An MQTT.js subscriber that takes 50 ms a message. It prints a line when it has subscribed, and its count when it ends.

const mqtt = require('mqtt');

const [url, topic, wanted] = process.argv.slice(2);
const client = mqtt.connect(url, { keepalive: 10, reconnectPeriod: 0 });
let count = 0;

client.handleMessage = (_, done) =>
  setTimeout(() => {
    done();
    count += 1;
    if (count === Number(wanted)) client.end();
  }, 50);
client.on('connect', () => client.subscribe(topic, { qos: 1 }, () => console.log('subscribed')));
client.on('error', (error) => console.error(error.message));
client.on('close', () => {
  console.log(count);
  process.exit();
});
