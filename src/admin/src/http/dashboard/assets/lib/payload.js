// SPDX-License-Identifier: Apache-2.0
// Shows a payload as text, JSON or hex.

import { h, render } from './dom.js';
import { bytes, cut } from './format.js';
import { openDialog } from './forms.js';
import { actions, button, literal, muted, tag } from './widgets.js';

/** @typedef {{topic: string | null, payload_base64: string, payload_bytes: number}} Message */

const PREVIEW_BYTES = 120;
const HEX_BYTES_MAX = 65_536;
const HEX_LINE_BYTES = 8;
const JSON_DEPTH_MAX = 20;

/**
 * @param {Message} message
 * @param {number} bytesMax
 */
const decode = ({ payload_base64 }, bytesMax) =>
  Uint8Array.from(atob(payload_base64.slice(0, 4 * Math.ceil(bytesMax / 3))), (character) => character.charCodeAt(0));

/**
 * @param {Uint8Array} data
 * @param {Message} message if `data` is only its beginning, that may end within a character
 */
const asText = (data, message) => new TextDecoder().decode(data, { stream: data.length < message.payload_bytes });

/** @param {string} text */
const isBinary = (text) => /\uFFFD|[^\P{Cc}\t\n\r]/u.test(text);

/** @param {Uint8Array} data */
const asHex = (data) => Array.from(data, (byte) => byte.toString(16).padStart(2, '0')).join(' ');

/** @param {Uint8Array} data */
function hexDump(data) {
  const lines = [];
  for (let at = 0; at < Math.min(data.length, HEX_BYTES_MAX); at += HEX_LINE_BYTES) {
    const line = data.subarray(at, at + HEX_LINE_BYTES);
    const ascii = String.fromCharCode(...line).replace(/[^ -~]/g, '.');
    lines.push(`${at.toString(16).padStart(4, '0')} ${asHex(line).padEnd(3 * HEX_LINE_BYTES)}${ascii}`);
  }
  return lines.join('\n') + (data.length > HEX_BYTES_MAX ? '\n…' : '');
}

/**
 * Indents the tokens as they are. `JSON.stringify` would round large numbers and drop repeated keys.
 * @param {string} text
 */
function asJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  let depth = 0;
  const newline = (change = 0) => `\n${'  '.repeat(Math.min((depth += change), JSON_DEPTH_MAX))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') return token + newline(1);
    if (token === '}' || token === ']') return newline(-1) + token;
    if (token === ',') return token + newline();
    return token === ':' ? ': ' : token.trim();
  });
}

/**
 * The beginning of a payload, for a table.
 * @param {Message} message
 */
export function preview(message) {
  const data = decode(message, PREVIEW_BYTES);
  const text = asText(data, message);
  if (isBinary(text)) return h('span', {}, tag('hex'), ' ', literal(cut(asHex(data), 35)));
  return literal(data.length < message.payload_bytes ? `${text}…` : text);
}

/**
 * @param {string} title
 * @param {Message} message
 * @param {import('./dom.js').Child} [footer]
 */
export const viewButton = (title, message, footer) =>
  button('View', () => {
    const data = decode(message, Infinity);
    const text = asText(data, message);
    const json = asJson(text);
    const views = new Map(Object.entries({ Text: text, JSON: json ?? 'This is not valid JSON.', Hex: hexDump(data) }));
    const size = data.length < message.payload_bytes ? `first ${bytes(data.length)} of ${bytes(message.payload_bytes)}` : bytes(data.length);
    const content = h('div', { class: 'stack' });
    /** @param {string} chosen */
    function show(chosen) {
      const choices = [...views.keys()].map((name) => button(name, () => show(name), { 'aria-pressed': String(name === chosen) }));
      render(content, h('div', { class: 'toolbar' }, actions(...choices), muted(size)), h('pre', { tabindex: 0 }, views.get(chosen)));
    }
    if (isBinary(text)) show('Hex');
    else show(json?.includes('\n') ? 'JSON' : 'Text');
    openDialog({ title, body: [literal(message.topic ?? '', Infinity), content, footer] });
  });
