// SPDX-License-Identifier: Apache-2.0
// Why does this device get nothing? One client, with a diagnosis in plain sentences.

import { SCOPE, context, get, getFromNodes, list, path } from '../lib/api.js';
import { banButton, disconnectButton, disconnectRow, place, unbanButton } from '../lib/client-actions.js';
import { find, h, render } from '../lib/dom.js';
import { bytes, count, plural } from '../lib/format.js';
import { parameter } from '../lib/forms.js';
import { Poller } from '../lib/poll.js';
import { fillTable, showMissing } from '../lib/table.js';
import { actions, facts, finding, findingList, link, literal, time } from '../lib/widgets.js';

/** @typedef {import('../lib/client-actions.js').Client} Client */
/** @typedef {import('../lib/client-actions.js').Disconnect} Disconnect */

const DISCONNECTS_SHOWN = 20;
/** The reasons that the broker gives for a takeover. */
const TAKEOVER = /(took|has) its client id|client id is connected to another node/;
const id = parameter('id');
const hasRules = get('/api/v1/auth/source').then(({ enabled }) => Boolean(enabled), () => false);

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Client | undefined>}
 */
async function loadClient(signal) {
  const answers = await getFromNodes(path`/clients/${id}`, { optional: true }, signal);
  const found = answers.flatMap(({ data }) => data ?? []);
  // While a session moves, two nodes have it.
  return found.find((client) => client.online) ?? found[0];
}

/**
 * @param {Client | undefined} client
 * @param {Disconnect[]} disconnects newest first
 * @param {boolean} isBanned
 */
function diagnose(client, disconnects, isBanned) {
  const findings = [];
  if (isBanned) findings.push(finding('bad', 'This client id is banned. Every node refuses it.'));
  if (!client) findings.push(finding('warn', 'Not connected, and no session is stored. No messages are kept for this client id.'));
  else if (!client.online) findings.push(finding('warn', `Offline, with ${plural(client.queue, 'queued message')}.`));
  const last = disconnects[0] ?? client?.last_disconnect;
  if (last) findings.push(finding('idle', 'Last disconnect at ', time(last.at), ` (${last.reason}).`));
  if (disconnects.filter(({ reason }) => TAKEOVER.test(reason)).length > 1) {
    findings.push(finding('warn', 'Its session was taken over repeatedly. Two devices may share this client id.'));
  }
  if (!client) return findings;
  if (client.subscription_count === 0) findings.push(finding('warn', 'It has no subscriptions, so it receives nothing.'));
  if (client.online && client.queue > 0) {
    const waiting = `${plural(client.queue, 'message')} queued behind ${count(client.inflight_count)} in flight.`;
    findings.push(finding('warn', `${waiting} The client reads or acknowledges more slowly than messages arrive.`));
  }
  if (client.dropped > 0) {
    const reasons = link('overview', { node: client.node, shard: client.shard }, "its shard's drops by reason");
    findings.push(finding('warn', `${plural(client.dropped, 'message')} for it dropped. See `, reasons, '.'));
  }
  if (findings.every(({ tone }) => tone === 'idle')) {
    findings.push(finding('good', `Online with ${plural(client.subscription_count, 'subscription')}. Nothing is queued or dropped.`));
  }
  return findings;
}

/** @param {Client} client */
function details(client) {
  return facts({
    State: client.online ? 'Online' : 'Offline',
    Location: place(client),
    User: client.username && literal(client.username),
    Address: client.ip,
    'Connected at': time(client.connected_at),
    Protocol: `MQTT ${['3.1', '3.1.1', '5.0'][client.protocol_version - 3] ?? ''}`,
    'Clean start': client.session_clean ? 'Yes' : 'No',
    'Keep alive': client.keepalive > 0 ? `${client.keepalive} s` : 'Off',
    Queued: count(client.queue),
    'In flight': count(client.inflight_count),
    Dropped: count(client.dropped),
    'Received / sent': `${bytes(client.bytes_received)} / ${bytes(client.bytes_sent)}`,
    Will: client.will_topic_name && h('span', {}, literal(client.will_topic_name), ': ', literal(client.will_payload)),
  });
}

/**
 * @param {Client | undefined} client
 * @param {boolean} withRules
 */
function showSubscriptions(client, withRules) {
  const rows = (client?.subscriptions ?? []).map(({ filter, qos }) => {
    const check = { username: client?.username, client_id: id, action: 'subscribe', topic: filter };
    const links = actions(link('publish', { filter }, 'Watch'), withRules && link('acl', check, 'Check access'));
    return { key: filter, cells: { filter: literal(filter), qos: String(qos), actions: links } };
  });
  const total = client?.subscription_count ?? 0;
  fillTable(find('#filters'), rows, 'No subscriptions.');
  render(find('#filters .total'), rows.length < total ? `first ${count(rows.length)} of ${count(total)}` : count(total));
}

render(find('#client-id'), literal(id));
new Poller(find('#client'), 2000, async (signal) => {
  const [client, recent, bans, withRules] = await Promise.all([
    loadClient(signal),
    list(`${SCOPE}/disconnects`, { search: id }, signal),
    get('/api/v1/mqtt/blacklist', {}, signal),
    hasRules,
  ]);
  const disconnects = recent.items.filter((disconnect) => disconnect.id === id);
  const isBanned = bans.includes(id);
  const silent = client ? [] : recent.missing.map((node) => finding('bad', `${node} does not answer, and may have the session.`));
  render(find('#diagnosis'), findingList([...silent, ...diagnose(client, disconnects, isBanned)]));
  render(find('#facts'), ...(client ? details(client) : []));
  if (context.isAdmin) {
    render(find('#client-actions'), client?.online && disconnectButton(client), isBanned ? unbanButton(id) : banButton(id));
  }
  showSubscriptions(client, withRules);
  fillTable(find('#disconnects'), disconnects.slice(0, DISCONNECTS_SHOWN).map(disconnectRow), 'None recently.');
  showMissing(find('#disconnects'), recent.missing);
});
