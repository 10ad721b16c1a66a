// SPDX-License-Identifier: Apache-2.0
// The shared groups of all nodes.

import { context, list } from '../lib/api.js';
import { find } from '../lib/dom.js';
import { bytes, count, duration, rate } from '../lib/format.js';
import { groupStatus, storage } from '../lib/groups.js';
import { MERGED_ROWS_MAX, pagedTable, searchIn } from '../lib/table.js';
import { lines, link, literal, muted } from '../lib/widgets.js';

/** @param {import('../lib/groups.js').Group} group */
function row(group) {
  const id = `$share/${group.group}/${group.filter}`;
  const name = link('groups', { id, tenant: group.tenant ?? undefined }, literal(group.group));
  const cells = {
    group: lines(name, literal(group.filter), group.tenant && !context.tenant && muted(`tenant ${group.tenant}`)),
    state: groupStatus(group),
    backlog: lines(count(group.backlog), group.backlog > 0 && muted(bytes(group.backlog_bytes))),
    age: group.backlog > 0 ? duration(group.age_seconds) : muted('–'),
    members: `${count(group.connected)} of ${count(group.member_count)}`,
    held: count(group.held),
    done_rate: rate(group.done_rate),
    kind: lines(group.strategy, muted(storage(group))),
  };
  return { key: `${group.tenant} ${id}`, cells };
}

searchIn(
  pagedTable({
    panel: find('#groups'),
    load: (query, signal) => list('/api/v1/groups', query, signal),
    row,
    emptyText: 'There is no shared group. Clients form one by subscribing to $share/NAME/FILTER.',
    intervalMs: 3000,
    rowsMax: () => MERGED_ROWS_MAX,
  }),
);
