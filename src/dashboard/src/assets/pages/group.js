// SPDX-License-Identifier: Apache-2.0
// One shared group: its backlog, and what each member holds and does.

import { context, get, isNotFound, url } from '../lib/api.js';
import { clientLink, report } from '../lib/client-actions.js';
import { find, h, render } from '../lib/dom.js';
import { bytes, count, duration, plural, rate } from '../lib/format.js';
import { openDialog, parameter } from '../lib/forms.js';
import { groupStatus, storage } from '../lib/groups.js';
import { preview, viewButton } from '../lib/payload.js';
import { purgeAll, waitingTable } from '../lib/queue.js';
import { MERGED_ROWS_MAX, pagedTable, searchIn } from '../lib/table.js';
import { button, facts, finding, findingList, lines, link, literal, muted, status, time } from '../lib/widgets.js';

/** @typedef {import('../lib/groups.js').Group} Group */
/**
 * @typedef {{client_id: string, node: string, connected: boolean, persistent: boolean, qos: number, held: number, window: number | null,
 *   done: number, done_rate: number, held_seconds?: number, holds_long?: boolean, excluded?: boolean}} Member
 */

const BACKLOG = '/api/v1/group/backlog';
const id = parameter('id');
const [, group, ...levels] = id.split('/');
const which = { group, filter: levels.join('/') };
const showBacklog = context.isAdmin ? waitingTable(find('#backlog'), BACKLOG, which, messageRow) : undefined;
let wasFound = false;

/**
 * @param {import('../lib/payload.js').Message & {id: string, topic: string, arrived_at: string | null, declined: boolean, qos: number}} message
 * @param {number} index
 */
function messageRow(message, index) {
  const readWhole = () => get(`${BACKLOG}/message`, { ...which, id: message.id });
  const cells = {
    arrived: time(message.arrived_at ?? 0),
    topic: lines(literal(message.topic), message.declined && status('warn', 'Declined')),
    payload: preview(message),
    qos: String(message.qos),
    actions: viewButton('Waiting message', message, { readWhole }),
  };
  return { key: String(index), cells };
}

/** @param {Member} member */
function memberStatus({ connected, excluded, holds_long, held_seconds = 0 }) {
  if (!connected) return status('idle', 'Offline');
  if (excluded) return lines(status('warn', 'Gets no jobs'), muted('It subscribed with QoS 0'));
  return holds_long ? lines(status('warn', 'May hang'), muted(`One job held for ${duration(held_seconds)}`)) : status('good', 'Online');
}

/** @param {Member} member */
function memberRow(member) {
  const cells = {
    id: lines(clientLink(member.client_id), member.node && muted(`on ${member.node}`)),
    state: memberStatus(member),
    session: `${member.persistent ? 'Persistent' : 'Clean'}, QoS ${member.qos}`,
    held: count(member.held),
    window: member.window === null ? muted('–') : count(member.window),
    done: count(member.done),
    done_rate: rate(member.done_rate),
  };
  return { key: `${member.node} ${member.client_id}`, cells };
}

/** @param {number} waiting */
function purgeButton(waiting) {
  async function action() {
    const { purged, missing } = await purgeAll(url(BACKLOG, which));
    if (missing.length > 0) throw new Error(`${plural(purged, 'message')} dropped, but ${missing.join(', ')} may have more; try again`);
    report(id, `lost ${plural(purged, 'waiting message')}`);
  }
  const effect = `No member gets its ${plural(waiting, 'waiting message')}. The messages that members hold stay.`;
  const ask = () => openDialog({ title: 'Purge this backlog?', body: [literal(id), h('p', {}, effect)], verb: 'Purge backlog', action });
  return button('Purge backlog', ask, { class: 'danger' });
}

/** @param {Group} found */
function show(found) {
  const waiting = found.backlog + found.declined;
  const values = facts({
    State: groupStatus(found),
    Backlog: `${count(found.backlog)} (${bytes(found.backlog_bytes)})`,
    'Oldest message': found.backlog > 0 && duration(found.age_seconds),
    'Members connected': `${count(found.connected)} of ${count(found.member_count)}`,
    'Held by members': count(found.held),
    Done: rate(found.done_rate),
    Strategy: found.strategy,
    Storage: storage(found),
    'Attempts per job': found.max_attempts ? `At most ${count(found.max_attempts)}` : '',
    'Time per job': found.ack_timeout_seconds ? `At most ${duration(found.ack_timeout_seconds)}` : '',
    'Dead letters': found.dead_letters ? link('dead-letters', { source: found.dead_letter_source }, count(found.dead_letters)) : '',
  });
  wasFound = true;
  render(find('#ended'));
  render(find('#facts'), ...values);
  render(find('#group-actions'), context.isAdmin && waiting > 0 && purgeButton(waiting));
  showBacklog?.(waiting);
}

function showEnd() {
  const text = wasFound ? 'This group has ended: it has no member and no backlog any more.' : 'There is no such group: it has no member and no backlog.';
  render(find('#ended'), findingList([finding('warn', text)]));
  render(find('#facts'));
  render(find('#group-actions'));
  showBacklog?.(0);
}

render(find('#group-id'), literal(id));
searchIn(
  pagedTable({
    panel: find('#members'),
    async load(query, signal) {
      try {
        const found = await get('/api/v1/group', { ...which, ...query }, signal);
        show(found);
        return { ...found.members, missing: found.missing_nodes };
      } catch (error) {
        if (!isNotFound(error)) throw error;
        showEnd();
        return { items: [], total: 0, missing: [] };
      }
    },
    row: memberRow,
    emptyText: 'The group has no member.',
    intervalMs: 2000,
    rowsMax: () => MERGED_ROWS_MAX,
  }),
);
