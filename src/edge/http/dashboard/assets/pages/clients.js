// SPDX-License-Identifier: Apache-2.0
// One search over the sessions, recent disconnects and bans of all nodes.

import { SCOPE, context, get, list } from '../lib/api.js';
import { banButton, clientLink, confirmBan, disconnectButton, disconnectRow, place, unbanButton } from '../lib/client-actions.js';
import { find } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { onSubmit, optionalForm } from '../lib/forms.js';
import { pageOf, pagedTable, searchIn } from '../lib/table.js';
import { actions, literal, status } from '../lib/widgets.js';

/** @param {import('../lib/client-actions.js').Client} client */
function sessionRow(client) {
  const cells = {
    id: clientLink(client.id),
    state: client.online ? status('good', 'Online') : status('idle', 'Offline'),
    username: literal(client.username),
    place: place(client),
    ip: client.ip,
    queue: count(client.queue),
    inflight: count(client.inflight_count),
    actions: context.isAdmin && actions(client.online && disconnectButton(client), banButton(client.id)),
  };
  return { key: client.id, cells };
}

searchIn(
  pagedTable({
    panel: find('#sessions'),
    load: (query, signal) => list(`${SCOPE}/clients`, query, signal),
    row: sessionRow,
    emptyText: 'No client is connected, and no session is stored.',
    intervalMs: 3000,
  }),
  pagedTable({
    panel: find('#disconnects'),
    async load(query, signal) {
      const { items, missing } = await list(`${SCOPE}/disconnects`, { search: query.search }, signal);
      return { ...pageOf(items, { ...query, search: '' }, () => ''), missing };
    },
    row: disconnectRow,
    emptyText: 'No connection has ended recently.',
    pageParameter: 'disconnects_page',
    pageSize: 10,
  }),
  pagedTable({
    panel: find('#bans'),
    load: async (query, signal) => pageOf(await get('/api/v1/mqtt/blacklist', {}, signal), query, String),
    row: (/** @type {string} */ id) => ({ key: id, cells: { id: clientLink(id), actions: context.isAdmin && unbanButton(id) } }),
    emptyText: 'No client id is banned.',
    pageParameter: 'bans_page',
    pageSize: 10,
    intervalMs: 15_000,
  }),
);

const banForm = optionalForm('#ban');
if (banForm) onSubmit(banForm, async ({ id }) => confirmBan(id));
