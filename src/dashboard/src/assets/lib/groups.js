// SPDX-License-Identifier: Apache-2.0
// What the list of shared groups and the page of one group both show.

import { count, duration } from './format.js';
import { lines, status } from './widgets.js';

/**
 * @typedef {{group: string, filter: string, tenant: string | null, strategy: string, declared: boolean, stored: boolean, backlog: number,
 *   backlog_bytes: number, age_seconds: number, idle_seconds: number, declined: number, member_count: number, connected: number,
 *   held: number, done_rate: number}} Group
 */

const IDLE_SECONDS = 10;
/** As in the node's problems. */
const STALLED_SECONDS = 300;

/** @param {Group} group */
function progress({ backlog, connected, idle_seconds }) {
  if (connected === 0) return status(backlog > 0 ? 'warn' : 'idle', 'No member connected');
  if (idle_seconds >= IDLE_SECONDS) return status(idle_seconds >= STALLED_SECONDS ? 'warn' : 'idle', `Nothing taken for ${duration(idle_seconds)}`);
  return status('good', backlog > 0 ? 'Working' : 'Keeping up');
}

/** @param {Group} group */
export const groupStatus = (group) => lines(progress(group), group.declined > 0 && status('warn', `${count(group.declined)} declined`));

/** @param {Group} group */
export const storage = ({ stored, declared }) => `${stored ? 'Stored' : 'In memory'}${declared ? ', declared' : ''}`;
