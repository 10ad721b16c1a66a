// SPDX-License-Identifier: Apache-2.0
// The messages that wait for one client.

import { get, send, url } from './api.js';
import { report } from './client-actions.js';
import { find, h, render } from './dom.js';
import { count, plural } from './format.js';
import { openDialog } from './forms.js';
import { preview, viewButton } from './payload.js';
import { Poller } from './poll.js';
import { fillTable } from './table.js';
import { button, literal, muted } from './widgets.js';

/** @typedef {import('./payload.js').Message & {sequence: number, packet_id: number | null, qos: number}} Queued */

const ROUTE = '/api/v1/client/queue';

/** @param {Queued} message */
function row(message) {
  const cells = {
    state: message.packet_id ? `In flight, id ${message.packet_id}` : 'Queued',
    topic: message.topic === null ? muted('Sent, and no copy is kept') : literal(message.topic),
    payload: preview(message),
    qos: String(message.qos),
    actions: message.topic !== null && viewButton('Waiting message', message),
  };
  return { key: String(message.sequence), cells };
}

/**
 * @param {string} id
 * @returns {(count: number) => void} takes the number of messages that wait
 */
export function queueTable(id) {
  const panel = find('#queue');
  /** Where the pages up to the current one begin. */
  let starts = [0];
  let waiting = 0;
  const poller = new Poller(panel, 5000, async (signal) => {
    const { items, next } = waiting > 0 ? await get(ROUTE, { id, from: starts.at(-1), page_size: 10 }, signal) : { items: [], next: null };
    fillTable(panel, items.map(row), 'No message waits here.');
    const previous = starts.length > 1 && button('Previous', () => turnTo(starts.slice(0, -1)));
    render(find('.pager', panel), previous, next !== null && button('Next', () => turnTo([...starts, next])));
  });
  /** @param {number[]} pages */
  function turnTo(pages) {
    starts = pages;
    poller.refresh();
  }
  return (total) => {
    const wasEmpty = waiting === 0;
    waiting = total;
    panel.hidden = total === 0;
    render(find('.total', panel), count(total));
    if (wasEmpty !== (total === 0)) turnTo([0]);
  };
}

/** @param {import('./client-actions.js').Client} client */
export function purgeButton({ id, queue }) {
  async function action() {
    let total = 0;
    for (let isComplete = false; !isComplete; ) {
      const { purged, complete } = await send('DELETE', url(ROUTE, { id }));
      [total, isComplete] = [total + purged, complete];
    }
    report(id, `lost ${plural(total, 'queued message')}`);
  }
  const effect = `Nobody gets its ${plural(queue, 'queued message')}, not even another member of a shared group. Its subscriptions and its messages in flight stay.`;
  const ask = () => openDialog({ title: 'Purge this queue?', body: [literal(id), h('p', {}, effect)], verb: 'Purge queue', action });
  return button('Purge queue', ask, { class: 'danger' });
}
