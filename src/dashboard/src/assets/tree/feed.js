// SPDX-License-Identifier: Apache-2.0
// Fills a tree from the broker, and knows what it has missed.

import { url } from '../lib/api.js';
import { beginningOf } from '../lib/payload.js';
import { follow, readLines } from '../lib/stream.js';

/** @typedef {import('../lib/payload.js').Payload & {topic: string, qos: number, created: number}} Retained */

/** After missed messages, the retained ones are listed again: no sooner than this, and for a small share of the time. */
const RELIST_MS = 3000;
const RELIST_REST_FACTOR = 20;

export class Feed {
  /** @type {'connecting' | 'live' | 'broken' | 'paused'} */
  state = 'connecting';
  /** The retained messages have been read once. */
  isLoaded = false;
  /** @type {unknown} Why the broker has refused the filter, or the last listing has failed. */
  failure;
  dropped = 0;
  /** @type {string[]} The nodes whose messages are missed now. */
  missingNodes = [];
  /** @type {Date | undefined} When the last pause, broken stream or broken link ended. */
  gapEnd;

  #tree;
  #filter;
  /** @type {AbortController | undefined} */
  #following;
  /** @type {AbortController | undefined} */
  #listing;
  #relistTimer = 0;
  #listingMs = 0;
  #wasOpen = false;

  /**
   * @param {import('./model.js').TopicTree} tree
   * @param {string} filter
   */
  constructor(tree, filter) {
    this.#tree = tree;
    this.#filter = filter;
  }

  start() {
    this.state = 'connecting';
    this.failure = undefined;
    this.#following = new AbortController();
    /** @type {import('../lib/stream.js').Listener} */
    const listener = {
      onOpen: () => {
        if (this.#wasOpen) this.gapEnd = new Date();
        this.#wasOpen = true;
        this.state = 'live';
        this.missingNodes = [];
        this.listRetained();
      },
      onMessage: (message) => {
        const { topic, qos, retain, time, client_id: publisher, payload_bytes } = message;
        const payload_base64 = beginningOf(message);
        this.#tree.addLive(topic, { payload_base64, payload_bytes, time: Date.parse(time), qos, retain, publisher, isListed: false });
      },
      onDropped: (count) => {
        this.dropped += count;
        this.#relistLater();
      },
      onGap: (nodes) => {
        if (this.missingNodes.some((node) => !nodes.includes(node))) {
          this.gapEnd = new Date();
          this.#relistLater();
        }
        this.missingNodes = nodes;
      },
      onBreak: () => {
        this.state = 'broken';
        this.#stopListing();
      },
    };
    follow(this.#filter, listener, this.#following.signal).catch((refusal) => {
      this.pause();
      this.failure = refusal;
    });
  }

  pause() {
    this.state = 'paused';
    this.#following?.abort();
    this.#stopListing();
  }

  /** Reads the retained messages, in place of a listing that is under way. */
  async listRetained() {
    this.#stopListing();
    const { signal } = (this.#listing = new AbortController());
    const started = performance.now();
    const failure = await this.#readListing(signal).catch((error) => error);
    if (signal.aborted) return;
    this.#listing = undefined;
    this.#listingMs = performance.now() - started;
    this.failure = failure && new Error(`cannot read the retained messages: ${failure.message}. Retrying.`);
    if (failure) this.#relistLater();
    else this.isLoaded = true;
  }

  /** @param {AbortSignal} signal */
  async #readListing(signal) {
    const tree = this.#tree;
    // Without a wildcard, the route takes `search` as any part of a topic.
    const isExact = !/[+#]/.test(this.#filter);
    // A full tree still needs the rows of the topics that it has, but not a million others.
    let rowsWanted = tree.root.retainedTopics;
    /** @type {string | undefined} */
    let stoppedAt;
    tree.beginListing();
    await readLines(url('/api/v1/mqtt/retained', { search: this.#filter, format: 'ndjson' }), signal, (line) => {
      const row = /** @type {Retained} */ (JSON.parse(line));
      const { topic, qos, created, payload_bytes } = row;
      if (isExact && topic !== this.#filter) return true;
      const value = { payload_base64: beginningOf(row), payload_bytes, time: 1000 * created, qos, retain: true, publisher: null, isListed: true };
      rowsWanted--;
      if (!tree.addListed(topic, value) && rowsWanted < 0) stoppedAt = topic;
      return stoppedAt === undefined;
    });
    signal.throwIfAborted();
    tree.endListing(stoppedAt);
  }

  #stopListing() {
    clearTimeout(this.#relistTimer);
    this.#relistTimer = 0;
    this.#listing?.abort();
    this.#listing = undefined;
  }

  #relistLater() {
    const relist = () => {
      this.#relistTimer = 0;
      if (this.#listing || document.hidden) this.#relistLater();
      else this.listRetained();
    };
    this.#relistTimer ||= setTimeout(relist, Math.max(RELIST_MS, RELIST_REST_FACTOR * this.#listingMs));
  }
}
