// SPDX-License-Identifier: Apache-2.0
// What the list of clients and the page of one client share.

import { get, send, url } from './api.js';
import { h } from './dom.js';
import { notify, openDialog } from './forms.js';
import { refreshAll } from './poll.js';
import { button, lines, link, literal, muted, status, time } from './widgets.js';

/**
 * @typedef {object} Client
 * @property {string} id
 * @property {string} ip
 * @property {boolean} online
 * @property {string} username
 * @property {string} node
 * @property {number} shard
 * @property {number} protocol_version
 * @property {boolean} session_clean
 * @property {number} keepalive
 * @property {string} connected_at
 * @property {string | null} offline_since
 * @property {string} will_topic_name
 * @property {string} will_payload
 * @property {number} bytes_received
 * @property {number} bytes_sent
 * @property {number} queue
 * @property {number} inflight_count
 * @property {number} queue_bytes
 * @property {number} dropped
 * @property {number} refused
 * @property {number} reconnects
 * @property {number} messages_received
 * @property {number} messages_sent
 * @property {number} received_rate
 * @property {number} sent_rate
 * @property {number} subscription_count
 * @property {{filter: string, qos: number}[]} [subscriptions]
 * @property {{reason: string, at: string} | null} last_disconnect
 */
/** @typedef {{id: string, username: string, ip: string, reason: string, at: string, node: string}} Disconnect */
/** @typedef {{name: string, kind: string, session: string, state: string, problems?: string[]}} BridgeState */

/** @type {Record<string, [import('./widgets.js').Tone, string]>} */
const BRIDGE_STATES = {
  connected: ['good', 'Connected'],
  connecting: ['warn', 'Connecting'],
  disconnected: ['bad', 'Disconnected'],
  standby: ['bad', 'Not running'],
};
/** @type {BridgeState[]} */
let bridges = [];

/** @param {string} id */
export const clientLink = (id) => (id ? link('clients', { id }, literal(id)) : muted('none'));

/** @param {string} id */
export const isBridge = (id) => id.startsWith('$bridge:');

/** @param {Client} client */
export const place = ({ node, shard }) => (node ? `${node}, shard ${shard}` : `shard ${shard}`);

/** @param {BridgeState} bridge */
export const bridgeStatus = ({ state, problems }) =>
  state === 'connected' && problems?.length ? status('warn', 'Connected, with a problem') : status(...BRIDGE_STATES[state]);

/**
 * Fetches what `sessionStatus` needs to know about these client ids.
 * @param {string[]} ids
 * @param {AbortSignal} signal
 */
export async function loadBridgeStates(ids, signal) {
  if (ids.some(isBridge)) bridges = await get('/api/v1/bridges', {}, signal);
}

/**
 * The session of a bridge or sink can be online while its remote side is down, so the state of that side is shown.
 * @param {string} id
 * @param {boolean} isOnline
 */
export function sessionStatus(id, isOnline) {
  const bridge = bridges.find(({ session }) => session === id);
  if (bridge) return lines(bridgeStatus(bridge), link('bridges', {}, `${bridge.kind} ${bridge.name}`));
  return isOnline ? status('good', 'Online') : status('idle', 'Offline');
}

/** @param {Disconnect} disconnect */
export function disconnectRow({ id, username, ip, reason, at, node }) {
  const cells = {
    at: time(at),
    id: clientLink(id),
    username: literal(username),
    ip: node ? `${ip} → ${node}` : ip,
    reason,
  };
  return { key: `${at} ${id}`, cells };
}

/**
 * @param {string} id
 * @param {string} outcome
 */
export function report(id, outcome) {
  notify(literal(id), ` ${outcome}.`);
  refreshAll();
}

/** @param {Client} client */
export function disconnectButton({ id, session_clean }) {
  const loss = session_clean
    ? 'It asked for a clean session, so its subscriptions and queued messages may be lost.'
    : 'Its session is kept until it expires.';
  return button('Disconnect', () =>
    openDialog({
      title: 'Disconnect this client?',
      body: [literal(id), h('p', {}, `${loss} Its will is published, if it has one. The client may reconnect at once.`)],
      verb: 'Disconnect',
      async action() {
        await send('POST', url('/api/v1/client/disconnect', { id }));
        report(id, 'was disconnected');
      },
    }),
  );
}
