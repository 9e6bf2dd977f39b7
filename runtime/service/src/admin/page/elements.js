"use strict";
// Elements and formats. Whatever the node says becomes text, never markup.

/** @typedef {"good" | "note" | "warning" | "degraded" | "outage"} Level */
/** @typedef {string | {text: string, look?: string, href?: string}} Cell */
/**
 * @template T
 * @typedef {{label: string, cell: (item: T) => Cell, isNumber?: boolean}} Column
 */
/** @typedef {{label: string, value: string, detail?: string, look?: string, href?: string}} Tile */

const NONE = "–";

/** @param {string} name */
const byId = name => /** @type {HTMLElement} */ (document.getElementById(name));

/**
 * @param {string} tag
 * @param {Record<string, string>} attributes
 * @param {(Node | string)[]} children
 */
function element(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

/**
 * Text that stays the same keeps its selection, and is not read aloud again.
 * @param {Element} target
 * @param {string} text
 * @param {string} [look]
 */
function setText(target, text, look) {
  if (target.textContent !== text) target.textContent = text;
  if (look !== undefined) target.className = look;
}

/**
 * Gives `parent` one child for each item. A child that stays keeps the focus.
 * @template T
 * @param {Element} parent
 * @param {T[]} items
 * @param {(item: T) => string} key
 * @param {(item: T) => HTMLElement} make
 * @param {(child: HTMLElement, item: T) => void} update
 */
function keyed(parent, items, key, make, update = () => {}) {
  const wanted = new Map(items.map(item => [key(item), item])), present = new Map(), focused = document.activeElement;
  for (const child of [...parent.children]) {
    const name = child.getAttribute("data-key") ?? "";
    if (wanted.has(name)) present.set(name, child); else child.remove();
  }
  [...wanted].forEach(([name, item], at) => {
    const child = present.get(name) ?? make(item);
    child.setAttribute("data-key", name);
    if (parent.children[at] !== child) parent.insertBefore(child, parent.children[at] ?? null);
    update(child, item);
  });
  // A child that has moved has lost it.
  if (focused instanceof HTMLElement && focused !== document.activeElement && parent.contains(focused)) focused.focus({preventScroll: true});
}

/**
 * The first column names the row.
 * @template T
 * @param {HTMLElement} table
 * @param {Column<T>[]} columns
 * @param {T[]} items
 * @param {(item: T) => string} key
 */
function showTable(table, columns, items, key) {
  const labels = columns.map(column => column.label).join();
  if (table.dataset.labels !== labels) {
    table.dataset.labels = labels;
    const heads = columns.map(column => element("th", {scope: "col", class: column.isNumber ? "number" : ""}, column.label));
    table.replaceChildren(element("thead", {}, element("tr", {}, ...heads)), element("tbody"));
  }
  table.hidden = items.length === 0;
  const cells = () => columns.map(({label}, at) => at ? element("td", {"data-label": label}) : element("th", {scope: "row"}));
  keyed(table.children[1], items, key, () => element("tr", {}, ...cells()), (row, item) =>
    columns.forEach((column, at) => showCell(row.children[at], column.cell(item), column.isNumber ? "number" : "")));
}

/**
 * @param {Element} target
 * @param {Cell} cell
 * @param {string} alignment
 */
function showCell(target, cell, alignment) {
  const {text, look = "", href = ""} = typeof cell === "string" ? {text: cell} : cell;
  target.className = `${alignment} ${look}`.trim();
  if (!href) return setText(target, text);
  const link = target.querySelector("a") ?? element("a");
  if (link.parentElement !== target) target.replaceChildren(link);
  link.setAttribute("href", href);
  setText(link, text);
}

/**
 * @param {HTMLElement} parent
 * @param {Tile[]} tiles
 */
function showTiles(parent, tiles) {
  /** @param {Tile} tile */
  const make = ({label, href}) =>
    element(href ? "a" : "div", href ? {href} : {}, element("span", {class: "faint"}, label), element("strong"), element("span"));
  keyed(parent, tiles, tile => tile.label, make, (child, {value, detail = "", look = "faint"}) => {
    setText(child.children[1], value);
    setText(child.children[2], detail, look);
  });
}

/** @param {number} value */
const digits = value => value.toFixed(value >= 100 ? 0 : value >= 10 ? 1 : 2);
/** @param {number} value */
const count = value => Math.round(value).toLocaleString("en-US");
/** @param {number} ms since the Unix epoch */
const clock = ms => new Date(ms).toLocaleTimeString("en-GB");

/** @param {number} seconds */
function duration(seconds) {
  if (seconds < 1e-3) return `${digits(seconds * 1e6)} µs`;
  return seconds < 1 ? `${digits(seconds * 1e3)} ms` : `${digits(seconds)} s`;
}

/** @param {number} ms */
function age(ms) {
  const seconds = Math.floor(ms / 1000);
  if (seconds >= 2 * 86400) return `${Math.floor(seconds / 86400)} d`;
  if (seconds >= 2 * 3600) return `${Math.floor(seconds / 3600)} h`;
  return seconds >= 120 ? `${Math.floor(seconds / 60)} min` : `${seconds} s`;
}

/** @param {number | null} size */
function bytes(size) {
  if (size === null) return NONE;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, size)) / 10));
  return `${power ? digits(size / 1024 ** power) : size} ${units[power]}`;
}
