// SPDX-License-Identifier: Apache-2.0
// What the list of traces and the page of one trace share.

import { context, path, send, url } from './api.js';
import { h } from './dom.js';
import { openDialog } from './forms.js';
import { refreshAll } from './poll.js';
import { actions, button, literal, status } from './widgets.js';

/**
 * @typedef {{id: string, order: Record<string, string>, started_by: string, started_at: string, ends_at: string,
 *   running: boolean, full: boolean, events: number, missing_nodes: string[]}} Trace
 */

const CONDITIONS = { client_id: 'Client id', username: 'User', address: 'Address', topic: 'Topic' };

/** @param {Trace} trace */
export const conditions = ({ order }) =>
  h('span', {}, ...Object.entries(CONDITIONS).flatMap(([name, label]) => (order[name] ? [`${label} `, literal(order[name]), ' '] : [])));

/** @param {Trace} trace */
export function traceState({ running, full }) {
  if (full) return status('warn', 'Full');
  return running ? status('good', 'Recording') : status('idle', 'Ended');
}

/** @param {Trace} trace */
export function traceActions(trace) {
  const route = path`/api/v1/traces/${trace.id}`;
  const stop = () =>
    openDialog({
      title: 'Stop this trace?',
      body: [conditions(trace), h('p', {}, 'Its events are kept for a day.')],
      verb: 'Stop',
      isHarmless: true,
      action: () => send('POST', `${route}/stop`).then(refreshAll),
    });
  const remove = () =>
    openDialog({
      title: 'Delete this trace?',
      body: [conditions(trace), h('p', {}, 'Its events are lost.')],
      verb: 'Delete',
      action: () => send('DELETE', route).then(() => location.assign(url('/dashboard/traces', { tenant: context.tenant }))),
    });
  return actions(h('a', { href: `${route}/download` }, 'Download'), trace.running && button('Stop', stop), button('Delete', remove, { class: 'danger' }));
}
