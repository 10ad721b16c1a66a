// SPDX-License-Identifier: Apache-2.0
// Who would get a message on a topic, and which topics are the busiest.

import { list } from '../lib/api.js';
import { clientLink, loadBridgeStates, sessionStatus } from '../lib/client-actions.js';
import { find, h } from '../lib/dom.js';
import { bytes, count, rate } from '../lib/format.js';
import { field, onSubmit, parameter, setParameters } from '../lib/forms.js';
import { MERGED_ROWS_MAX, pageOf, pagedTable } from '../lib/table.js';
import { actions, link, literal, status } from '../lib/widgets.js';

/**
 * @param {{client_id: string, node: string, filter: string, qos: number, online: boolean, queue: number,
 *   allowed: boolean | null, rule: string}} subscriber
 */
function subscriberRow({ client_id, node, filter, qos, online, queue, allowed, rule }) {
  let outcome = status('good', 'Yes');
  if (allowed === false) outcome = status('bad', 'Denied');
  else if (!online && qos === 0) outcome = status('bad', 'No: offline at QoS 0');
  else if (filter.startsWith('$share/')) outcome = status('idle', 'If its group picks it');
  else if (!online) outcome = status('warn', 'Queued at QoS 1 or 2');
  const cells = {
    id: clientLink(client_id),
    state: h('span', {}, sessionStatus(client_id, online), node && ` on ${node}`),
    filter: literal(filter),
    qos: String(qos),
    queue: count(queue),
    outcome: h('div', {}, outcome, h('div', { class: 'muted' }, literal(rule))),
  };
  return { key: `${node} ${client_id} ${filter}`, cells };
}

/** @param {{topic: string, message_rate: number, byte_rate: number, client_id: string}} busy */
function topicRow({ topic, message_rate, byte_rate, client_id }) {
  const cells = {
    topic: link('tree', { topic }, literal(topic)),
    rate: rate(message_rate),
    bytes: `${bytes(byte_rate)}/s`,
    publisher: clientLink(client_id),
    actions: actions(link('topics', { topic }, 'Subscribers'), link('publish', { filter: topic }, 'Watch')),
  };
  return { key: topic, cells };
}

const subscribers = pagedTable({
  panel: find('#subscribers'),
  async load(query, signal) {
    const topic = parameter('topic');
    find('#subscribers').hidden = !topic;
    if (!topic) return { items: [], total: 0, missing: [] };
    const listing = await list('/api/v1/topics/subscribers', { ...query, topic }, signal);
    await loadBridgeStates(listing.items.map((subscriber) => subscriber.client_id), signal);
    return listing;
  },
  row: subscriberRow,
  emptyText: 'Nobody: no filter matches this topic.',
  rowsMax: () => MERGED_ROWS_MAX,
});

pagedTable({
  panel: find('#busiest'),
  async load(query, signal) {
    const { items, missing } = await list('/api/v1/topics/busiest', {}, signal);
    return { ...pageOf(items, query, ({ topic }) => topic), missing };
  },
  row: topicRow,
  emptyText: 'Nothing was published in the last seconds.',
  pageParameter: 'busiest_page',
  intervalMs: 2000,
});

field(find('#match'), 'topic').value = parameter('topic');
onSubmit(find('#match'), async ({ topic }) => {
  setParameters({ topic });
  subscribers.restart();
});
