// SPDX-License-Identifier: Apache-2.0
// Numbers, sizes and times as text.

const WHOLE = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const SHORT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });
const CLOCK = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' });
const DAY = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium' });

/** @param {number} value */
export const count = (value) => WHOLE.format(value);

/** @param {number} value rounded to three digits: 12.3K */
export const short = (value) => SHORT.format(value);

/** @param {number} perSecond shown with one decimal at most, because a rate is an estimate */
export function rate(perSecond) {
  if (perSecond > 0 && perSecond < 0.1) return '<0.1/s';
  return `${short(Math.round(perSecond * 10) / 10)}/s`;
}

/**
 * @param {number} amount
 * @param {string} noun in the singular
 */
export const plural = (amount, noun) => `${count(amount)} ${noun}${amount === 1 ? '' : 's'}`;

/** @param {number} amount */
export function bytes(amount) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, amount)) / 10));
  const scaled = amount / 1024 ** power;
  return `${scaled >= 100 || power === 0 ? count(scaled) : short(scaled)} ${units[power]}`;
}

/** @param {number} microseconds */
export function latency(microseconds) {
  if (microseconds >= 1e6) return `${short(microseconds / 1e6)} s`;
  return microseconds >= 1e3 ? `${short(microseconds / 1e3)} ms` : `${count(microseconds)} µs`;
}

/** @param {number} seconds */
export function duration(seconds) {
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (hours >= 24) return `${Math.floor(hours / 24)} d ${hours % 24} h`;
  if (hours > 0) return `${hours} h ${minutes % 60} min`;
  return minutes > 0 ? `${minutes} min` : `${Math.max(0, Math.floor(seconds))} s`;
}

/** @param {string | number} time RFC 3339, or Unix seconds */
export const toDate = (time) => new Date(typeof time === 'number' ? time * 1000 : time);

/** @param {Date} date */
export const clock = (date) => CLOCK.format(date);

/** @param {Date} date */
export const calendarDay = (date) => DAY.format(date);

/** @param {Date} date shown in local time, with the day unless it is today */
export function moment(date) {
  const day = DAY.format(date);
  return day === DAY.format(new Date()) ? clock(date) : `${day}, ${clock(date)}`;
}

/**
 * @param {string} text
 * @param {number} length
 */
export const cut = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);
