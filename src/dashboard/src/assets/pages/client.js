// SPDX-License-Identifier: Apache-2.0
// Why does this device get nothing? One client, with a diagnosis in plain sentences.

import { context, get, send, url } from '../lib/api.js';
import { banButton, unbanButton } from '../lib/bans.js';
import { disconnectButton, disconnectRow, loadBridgeStates, place, report, sessionStatus } from '../lib/client-actions.js';
import { withLinks } from '../lib/commands.js';
import { find, h, render } from '../lib/dom.js';
import { bytes, count, rate } from '../lib/format.js';
import { openDialog, parameter } from '../lib/forms.js';
import { Poller } from '../lib/poll.js';
import { purgeButton, queueTable } from '../lib/queue.js';
import { fillTable, showMissing } from '../lib/table.js';
import { actions, button, facts, finding, findingList, link, literal, muted, time } from '../lib/widgets.js';

/** @typedef {import('../lib/client-actions.js').Client} Client */

/** @type {Record<string, import('../lib/widgets.js').Tone>} */
const TONES = { error: 'bad', warning: 'warn', ok: 'good', info: 'idle' };
const id = parameter('id');
const hasRules = get('/api/v1/auth/source').then(({ enabled }) => Boolean(enabled), () => false);
const showQueue = context.isAdmin ? queueTable(id) : undefined;

/**
 * @param {Record<string, string>} about what a finding is about, by `kind`
 * @returns {import('../lib/commands.js').Target | undefined} the page that mends it
 */
function targetOf({ kind, ...of }) {
  const [output, ...rest] = (of.name ?? '').split('/');
  const outputs = { webhook: { page: 'webhooks', label: 'Webhooks' }, group: { page: 'groups', label: 'Group', query: { id: rest.join('/') } } };
  return {
    rules: { page: 'acl', label: 'Access rules', query: of },
    user: { page: 'auth', label: 'Users', query: { search: of.username } },
    ban: { page: 'bans', label: 'Bans', query: { search: of.value } },
    output: outputs[/** @type {keyof typeof outputs} */ (output)] ?? { page: 'bridges', label: 'Bridges' },
    group: { page: 'groups', label: 'Group', query: { id: `$share/${of.group}/${of.filter}` } },
    node: { page: 'nodes', label: 'Nodes' },
    client: { page: 'clients', label: 'Diagnosis', query: { id: of.id } },
  }[kind];
}

/** @param {{severity: string, text: string, at: string | null, about: Record<string, string> | null}} found */
function toFinding({ severity, text, at, about }) {
  const target = about ? targetOf(about) : undefined;
  const parts = withLinks(text, { traces: { client_id: id }, ...(target?.query && { [target.page]: target.query }) });
  const mend = target && link(target.page, target.query ?? {}, target.label);
  const isLinked = parts.some((part) => typeof part !== 'string' && part.href === mend?.href);
  const when = at && h('span', { class: 'muted' }, ' Last time: ', time(at), '.');
  return finding(TONES[severity], ...parts, when, ...(mend && !isLinked ? [' ', mend] : []));
}

/** @param {{kind: string, reason: string, count: number, topic: string, rule: string, at: string, node: string}} problem */
function problemRow({ kind, reason, count: times, topic, rule, at, node }) {
  const cells = {
    what: h('div', {}, kind.replace('-', ' '), h('div', {}, muted(node ? `${reason} on ${node}` : reason))),
    count: count(times),
    topic: literal(topic),
    rule: literal(rule),
    at: time(at),
  };
  return { key: `${kind} ${reason} ${node}`, cells };
}

function confirmEnd() {
  openDialog({
    title: 'End this session?',
    body: [literal(id), h('p', {}, 'Its subscriptions and waiting messages are lost. The client is disconnected, and may start a new session.')],
    verb: 'End session',
    action: () => send('DELETE', url('/api/v1/client/session', { id })).then(() => report(id, 'has lost its session')),
  });
}

/** @param {Client} client */
function details(client) {
  return facts({
    State: sessionStatus(id, client.online),
    'Offline since': client.offline_since && time(client.offline_since),
    Location: place(client),
    User: client.username && literal(client.username),
    Address: client.ip,
    'Connected at': time(client.connected_at),
    Protocol: `MQTT ${['3.1', '3.1.1', '5.0'][client.protocol_version - 3] ?? ''}`,
    'Clean start': client.connected_at && (client.session_clean ? 'Yes' : 'No'),
    'Keep alive': client.connected_at && (client.keepalive > 0 ? `${client.keepalive} s` : 'Off'),
    Queued: `${count(client.queue)} (${bytes(client.queue_bytes)})`,
    'In flight': count(client.inflight_count),
    Dropped: count(client.dropped),
    Reconnects: count(client.reconnects),
    'Messages from the client': `${count(client.messages_received)} (${rate(client.received_rate)})`,
    'Messages to the client': `${count(client.messages_sent)} (${rate(client.sent_rate)})`,
    'Bytes from / to the client': `${bytes(client.bytes_received)} / ${bytes(client.bytes_sent)}`,
    Will: client.will_topic_name && h('span', {}, literal(client.will_topic_name), ': ', literal(client.will_payload)),
  });
}

/**
 * @param {Client | null} client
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
  const { findings, client, problems, disconnects, bans, missing_nodes } = await get('/api/v1/client', { id }, signal);
  await loadBridgeStates([id], signal);
  showSubscriptions(client, await hasRules);
  find('#filters').hidden = !client;
  render(find('#diagnosis'), findingList(findings.map(toFinding)));
  render(find('#facts'), ...(client ? details(client) : []));
  if (context.isAdmin) {
    render(
      find('#client-actions'),
      link('traces', { client_id: id }, 'Trace'),
      client?.online && disconnectButton(client),
      client?.queue > 0 && purgeButton(client),
      client && button('End session', confirmEnd, { class: 'danger' }),
      bans.length > 0 ? unbanButton(bans[0]) : banButton(id),
    );
  }
  showQueue?.(client ? client.queue + client.inflight_count : 0);
  find('#problems').hidden = problems.length === 0;
  fillTable(find('#problems'), problems.map(problemRow), '');
  fillTable(find('#disconnects'), disconnects.map(disconnectRow), 'None recently.');
  showMissing(find('#disconnects'), missing_nodes);
});
