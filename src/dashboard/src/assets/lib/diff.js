// SPDX-License-Identifier: Apache-2.0
// Compares two texts line by line.

/** @typedef {{kind: 'same' | 'removed' | 'added', lines: string[]}} Run */

/** The size of the table of common subsequences. Texts that differ in more lines are compared by position. */
const CELLS_MAX = 250_000;

/**
 * @param {string} before
 * @param {string} after
 * @returns {Run[]} the lines of both texts; where lines were replaced, the removed ones come first
 */
export function diffLines(before, after) {
  const [old, now] = [before.split('\n'), after.split('\n')];
  /** @type {Run[]} */
  const runs = [];
  let [oldAt, nowAt] = [0, 0];
  for (const [oldSame, nowSame] of [...commonLines(old, now), [old.length, now.length]]) {
    if (oldSame > oldAt) runs.push({ kind: 'removed', lines: old.slice(oldAt, oldSame) });
    if (nowSame > nowAt) runs.push({ kind: 'added', lines: now.slice(nowAt, nowSame) });
    if (nowSame === now.length) break;
    if (runs.at(-1)?.kind !== 'same') runs.push({ kind: 'same', lines: [] });
    runs[runs.length - 1].lines.push(now[nowSame]);
    [oldAt, nowAt] = [oldSame + 1, nowSame + 1];
  }
  return runs;
}

/**
 * @param {string[]} old
 * @param {string[]} now
 * @returns {number[][]} the indexes in both of each line that stays, ascending
 */
function commonLines(old, now) {
  const shorter = Math.min(old.length, now.length);
  let [head, tail] = [0, 0];
  while (head < shorter && old[head] === now[head]) head++;
  while (head + tail < shorter && old.at(-1 - tail) === now.at(-1 - tail)) tail++;
  const [oldRest, nowRest] = [old, now].map((lines) => lines.slice(head, lines.length - tail));
  const middle =
    oldRest.length * nowRest.length <= CELLS_MAX
      ? longestCommonSubsequence(oldRest, nowRest)
      : oldRest.flatMap((line, at) => (line === nowRest[at] ? [[at, at]] : []));
  return [
    ...Array.from({ length: head }, (_, at) => [at, at]),
    ...middle.map((pair) => pair.map((at) => head + at)),
    ...Array.from({ length: tail }, (_, at) => [old.length - tail + at, now.length - tail + at]),
  ];
}

/**
 * @param {string[]} old
 * @param {string[]} now
 */
function longestCommonSubsequence(old, now) {
  // The cell `i * width + j` has the length for `old.slice(i)` and `now.slice(j)`.
  const width = now.length + 1;
  const lengths = new Uint16Array((old.length + 1) * width);
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = now.length - 1; j >= 0; j--) {
      const cell = i * width + j;
      lengths[cell] = old[i] === now[j] ? lengths[cell + width + 1] + 1 : Math.max(lengths[cell + width], lengths[cell + 1]);
    }
  }
  const pairs = [];
  for (let i = 0, j = 0; i < old.length && j < now.length; ) {
    if (old[i] === now[j]) pairs.push([i++, j++]);
    else if (lengths[(i + 1) * width + j] >= lengths[i * width + j + 1]) i++;
    else j++;
  }
  return pairs;
}
