// SPDX-License-Identifier: Apache-2.0
// Finds the numbers in a payload's text. They stay text, because JavaScript rounds those beyond 2^53.

import { isJson } from './payload.js';

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Many devices put their numbers into strings. */
const JSON_NUMBER = /^"?(-?\d+(?:\.\d+)?(?:e[+-]?\d+)?)"?$/i;
const TEXT_NUMBER = /(?<![\w.])-?\d+(?:\.\d+)?(?:e[+-]?\d+)?/gi;
const NAME_LENGTH_MAX = 1000;

/**
 * @param {string} text
 * @returns {Map<string, string>} each number's digits, by a name such as `motors[0].rpm`
 */
export function numbersIn(text) {
  if (isJson(text)) return numbersInJson(text);
  return new Map(Array.from(text.matchAll(TEXT_NUMBER), ([digits], at) => [at === 0 ? 'value' : `value ${at + 1}`, digits]));
}

/** @param {string} json */
function numbersInJson(json) {
  /** @type {Map<string, string>} */
  const numbers = new Map();
  /** @type {{name: string, index?: number}[]} The open objects and arrays. Only an array has an index. */
  const parents = [];
  let name = '';
  let previous = '';
  for (const [token] of json.matchAll(JSON_TOKEN)) {
    const parent = parents.at(-1);
    if (parent?.index !== undefined && (previous === '[' || previous === ',')) name = `${parent.name}[${parent.index++}]`;
    const isKey = parent && parent.index === undefined && (previous === '{' || previous === ',');
    if (token === '{' || token === '[') parents.push({ name, index: token === '[' ? 0 : undefined });
    else if (token === '}' || token === ']') parents.pop();
    else if (isKey) name = memberName(parent.name, token);
    else if (name.length <= NAME_LENGTH_MAX && JSON_NUMBER.test(token)) numbers.set(name || 'value', token.replaceAll('"', ''));
    previous = token;
  }
  return numbers;
}

/**
 * @param {string} parent
 * @param {string} quotedKey
 */
function memberName(parent, quotedKey) {
  if (!/^"[\p{L}\p{N}_-]+"$/u.test(quotedKey)) return `${parent}[${quotedKey}]`;
  return (parent && `${parent}.`) + quotedKey.slice(1, -1);
}
