// SPDX-License-Identifier: Apache-2.0
// Starts and lists traces.

import { context, list, send, url } from '../lib/api.js';
import { find } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { field, onSubmit, optionalForm, parameter } from '../lib/forms.js';
import { pagedTable } from '../lib/table.js';
import { conditions, traceActions, traceState } from '../lib/traces.js';
import { link, literal, time } from '../lib/widgets.js';

/** @param {import('../lib/traces.js').Trace} trace */
function row(trace) {
  const cells = {
    conditions: link('traces', { id: trace.id }, conditions(trace)),
    state: traceState(trace),
    events: count(trace.events),
    started: time(trace.started_at),
    user: literal(trace.started_by),
    actions: traceActions(trace),
  };
  return { key: trace.id, cells };
}

const form = optionalForm('#start');
if (form) {
  field(form, 'value').value = parameter('client_id');
  onSubmit(form, async ({ kind, value, seconds }) => {
    const { id } = await send('POST', '/api/v1/traces', { [kind]: value, seconds: Number(seconds) });
    location.assign(url('/dashboard/traces', { id, tenant: context.tenant }));
  });
  pagedTable({ panel: find('#traces'), load: (_, signal) => list('/api/v1/traces', {}, signal), row, emptyText: 'There is no trace.' });
}
