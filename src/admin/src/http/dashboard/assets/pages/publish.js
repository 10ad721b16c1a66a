// SPDX-License-Identifier: Apache-2.0
// Publishes a message, and shows the messages of a filter as they arrive.

import { ApiError, explain, request, send, url } from '../lib/api.js';
import { clientLink } from '../lib/client-actions.js';
import { find, h, render } from '../lib/dom.js';
import { count, plural } from '../lib/format.js';
import { field, notify, onSubmit, optionalForm, parameter, setParameters } from '../lib/forms.js';
import { preview, viewButton } from '../lib/payload.js';
import { fillTable } from '../lib/table.js';
import { literal, muted, status, tag, time } from '../lib/widgets.js';

/** @typedef {import('../lib/payload.js').Message & {topic: string, qos: number, retain: boolean, time: string, client_id?: string}} Message */

const MESSAGES_MAX = 200;
const BASE64_MAX = 65_536;
const DRAW_MS = 100;
const RECONNECT_MS = 2000;

const subscribeForm = find('#subscribe');
/** @type {{key: string, entry: Message | {gap: string, time: string}}[]} newest first */
let messages = [];
let serial = 0;
let received = 0;
let skipped = 0;
let drawTimer = 0;
/** @type {AbortController | undefined} */
let watching;

/** @param {(typeof messages)[number]['entry']} entry */
function cellsOf(entry) {
  if ('gap' in entry) return { time: time(entry.time), topic: status('warn', 'Gap'), payload: entry.gap };
  return {
    time: time(entry.time),
    topic: h('div', {}, literal(entry.topic), entry.client_id && h('div', {}, muted('from '), clientLink(entry.client_id))),
    payload: h('div', {}, preview(entry), ' ', viewButton('Live message', entry)),
    flags: h('span', {}, entry.retain && tag('retained'), ` ${entry.qos}`),
  };
}

/** @param {(typeof messages)[number]['entry']} entry */
function add(entry) {
  messages.unshift({ key: String(++serial), entry });
  messages.length = Math.min(messages.length, MESSAGES_MAX);
  drawTimer ||= setTimeout(draw, DRAW_MS);
}

/** @param {string} gap */
const markGap = (gap) => add({ gap, time: new Date().toISOString() });

function draw() {
  drawTimer = 0;
  const rows = messages.map(({ key, entry }) => ({ key, cells: cellsOf(entry) }));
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
    markGap(`${plural(value, 'message')} skipped.`);
  } else if (kind === 'gap') {
    const nodes = value.missing_nodes.join(', ');
    markGap(nodes ? `No link to ${nodes}. Messages published there are missed.` : 'The gap ends: all nodes are linked again.');
  } else {
    received++;
    add({ ...value, payload: undefined, payload_base64: value.payload_base64.slice(0, BASE64_MAX) });
  }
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
  try {
    for (let chunk = await reader?.read(); chunk?.value; chunk = await reader?.read()) {
      const events = (rest + chunk.value).split('\n\n');
      rest = events.pop() ?? '';
      events.forEach(handle);
    }
  } finally {
    if (!signal.aborted) markGap('The connection to the broker was lost. Messages are missed until it is back.');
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
