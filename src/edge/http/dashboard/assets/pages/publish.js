// SPDX-License-Identifier: Apache-2.0
// Publishes a message, and shows the messages of a filter as they arrive.

import { ApiError, explain, request, send, url } from '../lib/api.js';
import { find, h, render } from '../lib/dom.js';
import { count, cut } from '../lib/format.js';
import { field, notify, onSubmit, optionalForm, parameter, setParameters } from '../lib/forms.js';
import { fillTable } from '../lib/table.js';
import { literal, status, tag, time } from '../lib/widgets.js';

/** @typedef {{topic: string, payload: string, qos: number, retain: boolean, time: string | number}} Message */

const MESSAGES_MAX = 200;
const PAYLOAD_MAX = 2000;
const DRAW_MS = 100;
const RECONNECT_MS = 2000;

const subscribeForm = find('#subscribe');
/** @type {(Message & {serial: number})[]} newest first */
let messages = [];
let received = 0;
let skipped = 0;
let drawTimer = 0;
/** @type {AbortController | undefined} */
let watching;

function draw() {
  drawTimer = 0;
  const rows = messages.map(({ serial, topic, payload, qos, retain, time: at }) => ({
    key: String(serial),
    cells: {
      time: time(at),
      topic: literal(topic),
      payload: literal(payload, Infinity),
      flags: h('span', {}, retain && tag('retained'), ` ${qos}`),
    },
  }));
  fillTable(find('#messages'), rows, watching ? 'Waiting for messages…' : 'Subscribe to a filter to see its messages here.');
  const shown = received > rows.length ? `newest ${rows.length} of ${count(received)}` : count(received);
  render(find('#messages .total'), received > 0 && shown);
  render(find('#messages .partial'), skipped > 0 && `${count(skipped)} skipped: messages came faster than this page read them.`);
}

/** @param {string} event one server-sent event, without its closing blank line */
function handle(event) {
  const [, kind, data] = /^event: (\w+)\ndata: (.*)$/s.exec(event) ?? [];
  if (!data) return;
  const value = JSON.parse(data);
  if (kind === 'dropped') {
    skipped += value;
  } else {
    messages.unshift({ ...value, payload: cut(value.payload, PAYLOAD_MAX), serial: ++received });
    messages.length = Math.min(messages.length, MESSAGES_MAX);
  }
  drawTimer ||= setTimeout(draw, DRAW_MS);
}

/**
 * Reads one stream to its end. `EventSource` would hide why the broker refuses a filter.
 * @param {string} filter
 * @param {AbortSignal} signal
 */
async function readStream(filter, signal) {
  const { body } = await request(url('/api/v1/mqtt/subscribe', { filter }), { signal });
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  render(find('#stream-state'), status('good', 'Subscribed'));
  let rest = '';
  for (let chunk = await reader?.read(); chunk?.value; chunk = await reader?.read()) {
    const events = (rest + chunk.value).split('\n\n');
    rest = events.pop() ?? '';
    events.forEach(handle);
  }
}

/** @param {string} filter */
async function watch(filter) {
  stop();
  const { signal } = (watching = new AbortController());
  [messages, received, skipped] = [[], 0, 0];
  setParameters({ filter });
  find('#stop').hidden = false;
  draw();
  while (!signal.aborted) {
    // A shared subscription would take messages away from the group's members.
    const failure = await readStream(filter.replace(/^\$share\/[^/]*\//, ''), signal).catch((error) => error);
    if (signal.aborted) return;
    if (failure instanceof ApiError && failure.status >= 400 && failure.status < 500) {
      stop();
      return render(find('.error', subscribeForm), explain(failure));
    }
    render(find('#stream-state'), status('bad', 'Reconnecting; messages are missed'));
    await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
  }
}

function stop() {
  watching?.abort();
  watching = undefined;
  find('#stop').hidden = true;
  render(find('#stream-state'));
  draw();
}

find('#stop').onclick = stop;
onSubmit(subscribeForm, async ({ filter }) => void watch(filter));
field(subscribeForm, 'filter').value = parameter('filter');
if (parameter('filter')) watch(parameter('filter'));
else draw();

const publishForm = optionalForm('#publish');
if (publishForm) {
  field(publishForm, 'topic').value = parameter('topic');
  onSubmit(publishForm, async ({ topic, payload, qos, encoding, retain }) => {
    const message = { topic_name: topic, payload, qos: Number(qos), retain: Boolean(retain), payload_encoding: encoding || undefined };
    await send('POST', '/api/v1/mqtt/message', message);
    notify('Published.');
  });
}
