// Sorting, filtering and virtual scrolling: long lists render only their visible rows.

import { h } from "./dom.js";

/** Lists up to this length are rendered in full, so that the browser's find command works. */
const FULL_RENDER_MAX = 60;
const OVERSCAN_ROWS = 10;

/** Render a list of links. `row(item)` returns `{key, href, cells}`. All rows have the same height. */
export function list(items, label, row) {
  let [from, until, height] = [0, items.length, 0];
  if (items.length > FULL_RENDER_MAX) {
    const node = document.querySelector(".rows");
    height = node?.firstElementChild?.offsetHeight || 41;
    const above = node ? -node.getBoundingClientRect().top : 0;
    from = Math.min(Math.max(0, Math.floor(above / height) - OVERSCAN_ROWS), items.length - 1);
    until = Math.min(items.length, from + Math.ceil(innerHeight / height) + 2 * OVERSCAN_ROWS);
  }
  const css = {
    "padding-top": `${from * height}px`,
    "padding-bottom": `${(items.length - until) * height}px`,
  };
  return h(
    "ul.rows",
    { "aria-label": label, css },
    items.slice(from, until).map((item, place) => {
      const { key, href, cells } = row(item);
      return h(
        "li",
        { key, "aria-setsize": items.length, "aria-posinset": from + place + 1 },
        h("a", { href }, cells),
      );
    }),
  );
}

/** Render the headings of a list's columns. `hasSigns` if its rows start with a status symbol. */
export const headings = (titles, hasSigns = false) =>
  h(
    "div.headings",
    { class: hasSigns && "signed" },
    titles.map((title) => h("span", title)),
  );

/** Wrap `work` so that it runs again only when its arguments differ from the last call's. */
export function memoize(work) {
  let [given, result] = [[], undefined];
  return (...now) => {
    if (now.length !== given.length || now.some((one, place) => one !== given[place])) {
      result = work(...now);
      given = now;
    }
    return result;
  };
}

/** Compare in natural order (n2 before n10). Ten times as fast as `localeCompare`. */
export function byText(one, other) {
  collator ??= new Intl.Collator(undefined, { numeric: true });
  return collator.compare(one, other);
}

let collator = null;

/** Return a function that sorts items and keeps those whose `text` has every word of the filter. */
export function chooser(orders, text) {
  // Sort first, so that typing in the filter does not sort again.
  const sorted = memoize((items, order) => items.toSorted(order));
  const textsOf = memoize((items) => items.map((item) => text(item).toLowerCase()));
  const chosen = memoize((items, filter, order) => {
    const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
    const all = sorted(items, order);
    if (!words.length) return all;
    const texts = textsOf(all);
    return all.filter((_, place) => words.every((word) => texts[place].includes(word)));
  });
  return (items, { filter = "", sort = "" }) => chosen(items, filter, (orders[sort] ?? orders[""])[1]);
}
