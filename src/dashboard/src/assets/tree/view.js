// SPDX-License-Identifier: Apache-2.0
// Shows a tree as rows, for the mouse and the keyboard. Only the rows in sight are elements.

import { find, h, render } from '../lib/dom.js';
import { count, plural } from '../lib/format.js';
import { preview } from '../lib/payload.js';
import { literal } from '../lib/widgets.js';

/** @typedef {import('./model.js').TopicNode} TopicNode */

/** Rows above and below those in sight, so that scrolling shows no blank. */
const SPARE_ROWS = 8;
/** Deeper rows are not indented further, which leaves room for their names. */
const INDENTS_MAX = 10;

/** @param {TopicNode} branch */
export const totalsOf = ({ topics, messages }) => `${plural(topics, 'topic')}, ${plural(messages, 'message')}`;

export class TreeView {
  /** @type {string | undefined} The selected path. The tree need not have it. */
  selected;

  #element;
  #spacer;
  #window;
  #tree;
  #onSelect;
  /** @type {Set<string>} The paths of the open branches. */
  #opened = new Set();
  /** @type {Set<string> | undefined} During a search, all branches are open but these. */
  #closed;
  /** @type {TopicNode[]} */
  #rows = [];
  /** @type {number[]} Each row's place among the rows of its branch, from 1. */
  #places = [];
  /** @type {Map<TopicNode | undefined, number>} The number of rows directly below each open branch. */
  #sizes = new Map();
  /** @type {number | undefined} The tree's shape for which the rows were made. */
  #shape;
  /** The selected row is to be scrolled into sight as soon as it exists. */
  #isRevealing = false;
  /** @type {Map<TopicNode, number>} The messages of each row when it was last drawn. */
  #drawn = new Map();

  /**
   * @param {HTMLElement} element
   * @param {import('./model.js').TopicTree} tree
   * @param {() => void} onSelect
   */
  constructor(element, tree, onSelect) {
    this.#element = element;
    this.#spacer = find('div', element);
    this.#window = find('div', this.#spacer);
    this.#tree = tree;
    this.#onSelect = onSelect;
    element.onscroll = () => this.draw();
    element.onclick = (event) => this.#handleClick(event);
    element.onkeydown = (event) => this.#handleKey(event);
  }

  /** @param {string} path to select, with the branches above it opened */
  reveal(path) {
    for (let end = path.indexOf('/'); end >= 0; end = path.indexOf('/', end + 1)) this.#setOpen(path.slice(0, end), true);
    this.#select(path);
  }

  /** @param {string} text */
  search(text) {
    this.#tree.search(text);
    this.#closed = text ? new Set() : undefined;
    this.#rows = [];
    this.#element.scrollTop = 0;
    if (!text && this.selected !== undefined) this.reveal(this.selected);
  }

  draw() {
    const element = this.#element;
    const height = this.#rowHeight();
    if (this.#shape !== this.#tree.shape) this.#rebuild(height);
    if (this.#isRevealing) this.#scrollToSelected(height);
    const first = Math.max(0, Math.floor(element.scrollTop / height) - SPARE_ROWS);
    const shown = this.#rows.slice(first, first + Math.ceil(element.clientHeight / height) + 2 * SPARE_ROWS);
    this.#window.style.translate = `0 ${first * height}px`;
    render(this.#window, ...shown.map((node, at) => this.#row(node, this.#places[first + at])));
    this.#drawn = new Map(shown.map((node) => [node, node.messages]));
    const active = shown.find((node) => node.path === this.selected);
    if (active) element.setAttribute('aria-activedescendant', `node-${active.id}`);
    else element.removeAttribute('aria-activedescendant');
  }

  #rowHeight() {
    return Number.parseFloat(getComputedStyle(this.#element).getPropertyValue('--row'));
  }

  #selectedIndex() {
    const node = this.selected === undefined ? undefined : this.#tree.find(this.selected);
    return node ? this.#rows.indexOf(node) : -1;
  }

  /**
   * Makes the rows anew. Topics that come and go above do not move the rows in sight.
   * @param {number} height
   */
  #rebuild(height) {
    const { scrollTop, clientHeight } = this.#element;
    const top = Math.floor(scrollTop / height);
    const selected = this.#selectedIndex();
    const isSelectedInSight = selected >= top && selected * height < scrollTop + clientHeight;
    const anchorAt = isSelectedInSight ? selected : top;
    const anchor = (isSelectedInSight || scrollTop > 0) && this.#rows[anchorAt];
    this.#shape = this.#tree.shape;
    this.#rows.length = this.#places.length = 0;
    this.#sizes.clear();
    this.#addRowsBelow(this.#tree.root);
    this.#spacer.style.height = `${this.#rows.length * height}px`;
    const movedTo = anchor ? this.#rows.indexOf(anchor) : -1;
    if (movedTo >= 0 && movedTo !== anchorAt) this.#element.scrollTop = scrollTop + (movedTo - anchorAt) * height;
  }

  /** @param {TopicNode} branch */
  #addRowsBelow(branch) {
    let place = 0;
    for (const node of branch.sortedChildren()) {
      if (node.matches === 0) continue;
      this.#rows.push(node);
      this.#places.push(++place);
      if (this.#isOpen(node)) this.#addRowsBelow(node);
    }
    this.#sizes.set(branch, place);
  }

  /** @param {number} height */
  #scrollToSelected(height) {
    const top = this.#selectedIndex() * height;
    if (top < 0) return;
    this.#isRevealing = false;
    const { scrollTop, clientHeight } = this.#element;
    const nearest = Math.min(top, Math.max(scrollTop, top + height - clientHeight));
    this.#element.scrollTop = Math.abs(nearest - scrollTop) > clientHeight ? top - clientHeight / 2 : nearest;
  }

  /**
   * @param {TopicNode} node
   * @param {number} place
   */
  #row(node, place) {
    const { id, name, path, depth, last, children, messages } = node;
    const attributes = {
      id: `node-${id}`,
      'data-key': id,
      class: messages > (this.#drawn.get(node) ?? messages) && 'changed',
      role: 'treeitem',
      'aria-level': depth,
      'aria-posinset': place,
      'aria-setsize': this.#sizes.get(node.parent),
      'aria-selected': String(path === this.selected),
      'aria-expanded': children && String(this.#isOpen(node)),
    };
    return h(
      'div',
      attributes,
      ...Array.from({ length: Math.min(depth - 1, INDENTS_MAX) }, () => h('i')),
      h('span', { class: 'toggle' }),
      name ? h('span', { class: 'name' }, literal(name.replace(/\p{Cc}/gu, '\uFFFD'))) : h('em', { class: 'name muted' }, '(empty level)'),
      h('span', { class: 'last' }, last && preview(last)),
      node.retained && h('span', { class: 'tag', role: 'img', 'aria-label': 'retained', title: 'Retained' }, 'R'),
      h('span', { class: 'totals', title: !children && 'Messages' }, children ? totalsOf(node) : count(messages)),
    );
  }

  /** @param {TopicNode} node */
  #isOpen({ children, path }) {
    return children !== undefined && (this.#closed ? !this.#closed.has(path) : this.#opened.has(path));
  }

  /**
   * @param {string} path
   * @param {boolean} isOpen
   */
  #setOpen(path, isOpen) {
    const exceptions = this.#closed ?? this.#opened;
    if (isOpen === (exceptions === this.#opened)) exceptions.add(path);
    else exceptions.delete(path);
    this.#shape = undefined;
  }

  /** @param {string} path */
  #select(path) {
    this.selected = this.#tree.pinned = path;
    this.#isRevealing = true;
    this.#onSelect();
  }

  /** @param {MouseEvent} event */
  #handleClick({ target }) {
    if (!(target instanceof Element)) return;
    const id = target.closest('[role=treeitem]')?.id;
    const node = [...this.#drawn.keys()].find((shown) => `node-${shown.id}` === id);
    if (!node) return;
    // A click that only selects an open branch leaves it open.
    const isToggle = target.matches('.toggle') || node.path === this.selected;
    if (node.children) this.#setOpen(node.path, !(isToggle && this.#isOpen(node)));
    this.#select(node.path);
  }

  /**
   * The keys of the WAI-ARIA tree pattern. The selection follows the focus.
   * @param {KeyboardEvent} event
   */
  #handleKey(event) {
    if (event.altKey || event.ctrlKey || event.metaKey || this.#rows.length === 0) return;
    const height = this.#rowHeight();
    const selected = this.#selectedIndex();
    const at = selected >= 0 ? selected : Math.min(this.#rows.length - 1, Math.ceil(this.#element.scrollTop / height));
    const node = this.#rows[at];
    const isOpen = this.#isOpen(node);
    const page = Math.floor(this.#element.clientHeight / height) - 1;
    const target = {
      ArrowUp: at - 1,
      ArrowDown: selected >= 0 ? at + 1 : at,
      ArrowLeft: isOpen || !node.parent?.parent ? at : this.#rows.lastIndexOf(node.parent, at),
      ArrowRight: isOpen ? at + 1 : at,
      PageUp: at - page,
      PageDown: at + page,
      Home: 0,
      End: Infinity,
      Enter: at,
      ' ': at,
    }[event.key];
    if (target === undefined) return;
    event.preventDefault();
    const wantsOpen = { ArrowLeft: false, ArrowRight: true, Enter: !isOpen, ' ': !isOpen }[event.key];
    if (node.children && wantsOpen !== undefined) this.#setOpen(node.path, wantsOpen);
    this.#select(this.#rows[Math.max(0, Math.min(this.#rows.length - 1, target))].path);
  }
}
