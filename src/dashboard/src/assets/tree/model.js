// SPDX-License-Identifier: Apache-2.0
// The topics that the page knows, merged from live messages and listings of the retained ones, in bounded memory.
//
// A listing begins after the live stream has opened. What the stream says of a topic from then on is at least as new as
// the listing's row, or will be followed by what is, so the stream wins.

/**
 * @typedef {object} Value
 * @property {string} payload_base64 of the payload's beginning
 * @property {number} payload_bytes
 * @property {number} time Unix milliseconds
 * @property {number} qos
 * @property {boolean} retain
 * @property {string | null} publisher
 * @property {boolean} isListed it comes from a listing, so its time is in whole seconds and its publisher is unknown
 */

export const TOPICS_MAX = 100_000;
/** For the nodes with their last, previous and retained values. All sizes here are estimates of the heap. */
export const BYTES_MAX = 96 << 20;
/** For the values before those, which only the plot needs: of all topics, and of one. */
const HISTORY_BYTES_MAX = 16 << 20;
const TOPIC_HISTORY_BYTES_MAX = 256 << 10;
const NODE_BYTES = 300;
const VALUE_BYTES = 100;
/** A full tree is cut back to this share of its limits, because each search for the oldest topic takes time. */
const EVICTION_SHARE = 0.99;
/** The further levels of a deeper topic stay together in one name. */
const DEPTH_MAX = 32;

let nextId = 0;

/** One level of a path. It is a topic if it has a last value, and a branch if it has children; it may be both. */
export class TopicNode {
  id = nextId++;
  /** 1 for a first level. */
  depth = 0;
  /** @type {Map<string, TopicNode> | undefined} */
  children;
  /** @type {Value | undefined} */
  last;
  /** @type {Value | undefined} */
  previous;
  /** @type {Value | undefined} */
  retained;
  /** @type {Value[] | undefined} The values before `previous`, oldest first. */
  history;
  historyBytes = 0;
  ownMessages = 0;
  /** The numbers of the last listings during which the topic had a live message, and its retained state was learnt. */
  liveIn = 0;
  retainedIn = 0;

  /** Totals of this node and all below it. `matches` counts the topics that the search finds. */
  topics = 0;
  messages = 0;
  retainedTopics = 0;
  matches = 0;

  #sortKey;
  /** @type {TopicNode[] | undefined} The children as last sorted, then newer ones. It may have removed ones. */
  #order;
  #isSorted = false;
  #isRemoved = false;

  /**
   * @param {TopicNode | undefined} parent
   * @param {string} name
   * @param {string} path
   * @param {number} bytes
   */
  constructor(parent, name, path, bytes) {
    this.parent = parent;
    this.name = name;
    this.path = path;
    this.bytes = bytes;
    if (parent) this.depth = parent.depth + 1;
    // A number's length goes before its digits, so that 9 sorts before 10. `Intl.Collator` is too slow for a large branch.
    this.#sortKey = name.toLowerCase().replace(/\d+/g, (digits) => `0${String.fromCharCode(digits.length)}${digits}`);
  }

  /** @param {TopicNode} child */
  add(child) {
    (this.children ??= new Map()).set(child.name, child);
    this.#order?.push(child);
    this.#isSorted = false;
  }

  /** @param {TopicNode} child */
  remove(child) {
    child.#isRemoved = true;
    this.children?.delete(child.name);
    this.#isSorted = false;
    if (this.children?.size === 0) this.children = undefined;
    // Nobody sorts a closed branch, whose order would keep the removed nodes for ever.
    if ((this.#order?.length ?? 0) > 1.25 * (this.children?.size ?? 0)) this.#order = undefined;
  }

  sortedChildren() {
    if (!this.#order || !this.#isSorted) {
      this.#order = this.#order?.filter((child) => !child.#isRemoved) ?? [...(this.children?.values() ?? [])];
      this.#order.sort((a, b) => (a.#sortKey < b.#sortKey ? -1 : Number(a.#sortKey > b.#sortKey)));
      this.#isSorted = true;
    }
    return this.#order;
  }

  /** All values that are kept, oldest first. */
  values() {
    return [...(this.history ?? []), this.previous, this.last].filter((value) => value !== undefined);
  }
}

export class TopicTree {
  root = new TopicNode(undefined, '', '', 0);
  /** Changes whenever a node comes or goes, or the search finds other topics. */
  shape = 0;
  /** The tree has evicted topics, or had no room for some. */
  isPartial = false;
  /** @type {string | undefined} The path of a topic that is not evicted, and keeps its history. */
  pinned;

  /** @type {Set<TopicNode>} The topics, from the longest silent one to the latest. */
  #byAge = new Set();
  /** @type {Set<TopicNode>} */
  #withHistory = new Set();
  #bytes = 0;
  #historyBytes = 0;
  /** @type {RegExp | undefined} */
  #search;
  #listing = 0;
  #isListing = false;
  /** An evicted topic takes along the knowledge that its row in the running listing is outdated. */
  #hasEvictedInListing = false;

  /** @param {string} path */
  find(path) {
    /** @type {TopicNode | undefined} */
    let node = this.root;
    for (const name of levelsOf(path)) node = node?.children?.get(name);
    return node;
  }

  /**
   * @param {string} topic
   * @param {Value} value
   */
  addLive(topic, value) {
    const node = this.#findOrCreate(topic);
    this.#change(node, () => {
      if (isEcho(value, node.last)) node.last = value;
      else this.#append(node, value);
      node.liveIn = this.#listing;
      if (value.retain) {
        node.retained = isDeletion(value) ? undefined : value;
        node.retainedIn = this.#listing;
      }
    });
    // During a listing, the node stays to keep the deleted message out.
    if (isDeletion(value) && !this.#isListing) this.#removeTopic(node);
    if (this.#exceeds(1)) this.#evict();
  }

  beginListing() {
    this.#listing++;
    this.#isListing = true;
    this.#hasEvictedInListing = false;
  }

  /**
   * @param {string} topic
   * @param {Value} value
   * @returns {boolean} whether there was room
   */
  addListed(topic, value) {
    const known = this.find(topic);
    if (!known?.last && (this.#hasEvictedInListing || this.#byAge.size >= TOPICS_MAX || this.#exceeds(1))) {
      this.isPartial = true;
      return false;
    }
    const node = known ?? this.#findOrCreate(topic);
    if (node.retainedIn === this.#listing) return true;
    node.retainedIn = this.#listing;
    if (node.retained && hasSamePayload(node.retained, value)) return true;
    const { last } = node;
    this.#change(node, () => {
      node.retained = value;
      if (!last || (node.liveIn !== this.#listing && (last.retain || value.time > last.time))) this.#append(node, value);
    });
    if (known && this.#exceeds(1)) this.#evict();
    return true;
  }

  /**
   * Forgets the retained messages that the listing no longer has. The stream does not tell of an expiry, or of a
   * deletion through the API.
   * @param {string} [stoppedAt] the first topic that was not read, if the listing was not read to its end
   */
  endListing(stoppedAt) {
    this.#isListing = false;
    for (const node of this.#byAge) {
      // A listing never has the topics below $SYS.
      const wasCovered = (stoppedAt === undefined || node.path < stoppedAt) && !node.path.startsWith('$SYS/');
      if (node.last && isDeletion(node.last)) this.#removeTopic(node);
      else if (node.retained && wasCovered && node.retainedIn !== this.#listing) this.#forgetRetained(node);
    }
  }

  /** @param {TopicNode} branch whose retained messages were deleted, with its own */
  forgetRetainedBelow(branch) {
    for (const child of branch.children?.values() ?? []) this.forgetRetainedBelow(child);
    if (branch.retained) this.#forgetRetained(branch);
  }

  /** @param {string} text a part of a topic, in any case; empty for all topics */
  search(text) {
    this.#search = text ? new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'), 'i') : undefined;
    /** @param {TopicNode} node */
    const recount = (node) => {
      node.matches = Number(this.#isMatch(node));
      for (const child of node.children?.values() ?? []) node.matches += recount(child);
      return node.matches;
    };
    recount(this.root);
    this.shape++;
  }

  /** @param {TopicNode} node */
  #isMatch(node) {
    return node.last !== undefined && (this.#search?.test(node.path) ?? true);
  }

  /** @param {string} topic */
  #findOrCreate(topic) {
    let node = this.root;
    let end = -1;
    for (const name of levelsOf(topic)) {
      end += 1 + name.length;
      let child = node.children?.get(name);
      if (!child) {
        // A slice keeps the whole topic in memory, and the name is there again as the sort key.
        child = new TopicNode(node, name, topic.slice(0, end), NODE_BYTES + 2 * (topic.length + name.length));
        node.add(child);
        this.#bytes += child.bytes;
      }
      node = child;
    }
    return node;
  }

  /**
   * Changes a node's values, and keeps all totals right.
   * @param {TopicNode} node
   * @param {() => void} change
   */
  #change(node, change) {
    const wasTopic = node.last !== undefined;
    this.#count(node, -1);
    change();
    this.#count(node, 1);
    if (wasTopic !== (node.last !== undefined)) this.shape++;
  }

  /**
   * @param {TopicNode} node
   * @param {1 | -1} sign whether the node's own share is added to the totals, or taken out
   */
  #count(node, sign) {
    const { last, previous, retained, ownMessages } = node;
    if (!last) return;
    this.#bytes += sign * (sizeOf(last) + sizeOf(previous) + (retained === last || retained === previous ? 0 : sizeOf(retained)));
    const isMatch = this.#isMatch(node);
    for (let above = /** @type {TopicNode | undefined} */ (node); above; above = above.parent) {
      above.topics += sign;
      above.messages += sign * ownMessages;
      if (retained) above.retainedTopics += sign;
      if (isMatch) above.matches += sign;
    }
  }

  /**
   * @param {TopicNode} node
   * @param {Value} value
   */
  #append(node, value) {
    if (node.previous) this.#addToHistory(node, node.previous);
    node.previous = node.last;
    node.last = value;
    node.ownMessages++;
    this.#byAge.delete(node);
    this.#byAge.add(node);
  }

  /**
   * @param {TopicNode} node
   * @param {Value} value
   */
  #addToHistory(node, value) {
    if (node.history) node.history.push(value);
    else node.history = [value];
    node.historyBytes += sizeOf(value);
    this.#historyBytes += sizeOf(value);
    this.#withHistory.add(node);
    while (node.historyBytes > TOPIC_HISTORY_BYTES_MAX) this.#cutHistory(node, 0.1);
    if (this.#historyBytes <= HISTORY_BYTES_MAX) return;
    for (const other of this.#withHistory) if (other.path !== this.pinned) this.#cutHistory(other, 0.5);
  }

  /**
   * @param {TopicNode} node
   * @param {number} share of the values that go, from the oldest on
   */
  #cutHistory(node, share) {
    const gone = node.history?.splice(0, Math.ceil(share * node.history.length)) ?? [];
    const bytes = gone.reduce((total, value) => total + sizeOf(value), 0);
    node.historyBytes -= bytes;
    this.#historyBytes -= bytes;
    if (node.historyBytes > 0) return;
    node.history = undefined;
    this.#withHistory.delete(node);
  }

  /** @param {TopicNode} node */
  #forgetRetained(node) {
    if (node.last === node.retained) this.#removeTopic(node);
    else this.#change(node, () => (node.retained = undefined));
  }

  /** @param {TopicNode} topic */
  #removeTopic(topic) {
    this.#cutHistory(topic, 1);
    this.#change(topic, () => {
      topic.last = topic.previous = topic.retained = undefined;
      topic.ownMessages = topic.liveIn = topic.retainedIn = 0;
    });
    this.#byAge.delete(topic);
    for (let node = topic; node.parent && !node.last && !node.children; node = node.parent) {
      node.parent.remove(node);
      this.#bytes -= node.bytes;
    }
  }

  /** @param {number} share of the limits */
  #exceeds(share) {
    return this.#byAge.size > share * TOPICS_MAX || this.#bytes > share * BYTES_MAX;
  }

  #evict() {
    this.isPartial = this.#hasEvictedInListing = true;
    for (const node of this.#byAge) {
      if (!this.#exceeds(EVICTION_SHARE)) break;
      if (node.path !== this.pinned) this.#removeTopic(node);
    }
  }
}

/** @param {string} path */
function levelsOf(path) {
  const levels = path.split('/');
  if (levels.length > DEPTH_MAX) levels.push(levels.splice(DEPTH_MAX - 1).join('/'));
  return levels;
}

/** @param {Value | undefined} value */
const sizeOf = (value) => (value ? VALUE_BYTES + value.payload_base64.length + 2 * (value.publisher?.length ?? 0) : 0);

/** @param {Value} value */
const isDeletion = (value) => value.retain && value.payload_bytes === 0;

/**
 * @param {Value} a
 * @param {Value} b
 */
export const hasSamePayload = (a, b) => a.payload_bytes === b.payload_bytes && a.payload_base64 === b.payload_base64;

/**
 * Whether a live message is the one that a listing has brought a moment earlier.
 * @param {Value} live
 * @param {Value | undefined} last
 */
const isEcho = (live, last) => last?.isListed && live.retain && Math.abs(live.time - last.time) < 1500 && hasSamePayload(live, last);
