// Renders the subset of GitHub's Markdown that the manual uses. Like all data, its text stays text.

import { h } from "./dom.js";

/** The inline elements. `span` takes their groups in this order. \x60 is a backtick. */
const INLINE = new RegExp(
  [
    /(\x60+)(.+?)\1(?!\x60)/,
    /(!?)\[((?:\x60[^\x60]*\x60|[^\]\x60])*)\]\(([^)\s]+)\)/,
    /\*\*(.+?)\*\*/,
    /\*(?!\s)([^*]+)\*/,
    /<(https?:[^>]+)>/,
    /<a id="([^"]+)"><\/a>/,
    /\\([^\w\s])/,
  ]
    .map((one) => one.source)
    .join("|"),
  "g",
);
const ITEM = /^(?:[-*]|(\d+)\.) +/;
const FENCE = /^\x60{3}/;
/** A numbered list interrupts a paragraph only if it starts at 1. */
const PARAGRAPH_END = /^(\s*$|[|>]|\x60{3}|#+ |[-*] |1\. )/;
const HEADING = /^(#{1,6}) +(.*)/;

/** Return the `id` that GitHub gives a heading, which the manual's links rely on. */
const anchorOf = (text) =>
  text
    .toLowerCase()
    .replace(/\]\([^)]*\)|[^\w\- ]/g, "")
    .replaceAll(" ", "-");

/** Render a document. `resolve(target)` returns the URL of a link or image, or null if it has none. */
export function markdown(text, resolve) {
  return blocks(text.replace(/^<!--.*?-->$/gms, "").split("\n"), resolve);
}

function blocks(lines, resolve) {
  const found = [];
  let at = 0;
  /** Consume the current line, and the following ones that pass `test`. */
  const take = (test) => {
    const from = at;
    do at += 1;
    while (at < lines.length && test(lines[at]));
    return lines.slice(from, at);
  };
  while (at < lines.length) {
    const line = lines[at];
    if (!line.trim()) {
      at += 1;
    } else if (FENCE.test(line)) {
      const code = take((one) => !FENCE.test(one)).slice(1);
      at += 1;
      found.push(h("pre", { tabindex: 0 }, code.join("\n")));
    } else if (HEADING.test(line)) {
      const [, level, title] = HEADING.exec(lines[at++]);
      found.push(h(`h${level.length}`, { id: anchorOf(title) }, inline(title, resolve)));
    } else if (line.startsWith("|")) {
      found.push(
        table(
          take((one) => one.startsWith("|")),
          resolve,
        ),
      );
    } else if (line.startsWith(">")) {
      const quoted = take((one) => one.startsWith(">")).map((one) => one.replace(/^> ?/, ""));
      found.push(h("blockquote", blocks(quoted, resolve)));
    } else if (ITEM.test(line)) {
      found.push(
        list(
          take((one) => ITEM.test(one) || /^( |$)/.test(one)),
          resolve,
        ),
      );
    } else {
      found.push(h("p", inline(take((one) => !PARAGRAPH_END.test(one)).join(" "), resolve)));
    }
  }
  return found;
}

function list(lines, resolve) {
  const items = [];
  let indentation = null;
  for (const line of lines) {
    const [marker] = ITEM.exec(line) ?? [];
    if (marker) indentation = new RegExp(`^ {0,${marker.length}}`);
    if (marker) items.push([line.slice(marker.length)]);
    else items.at(-1).push(line.replace(indentation, ""));
  }
  const [, start] = ITEM.exec(lines[0]);
  return h(
    start ? "ol" : "ul",
    { start },
    items.map((item) => h("li", blocks(item, resolve))),
  );
}

function table([head, , ...body], resolve) {
  const cells = (line) =>
    line
      .trim()
      .split(/(?<!\\)\|/)
      .slice(1, -1);
  const row = (tag) => (line) =>
    h(
      "tr",
      cells(line).map((cell) => h(tag, inline(cell.trim().replaceAll("\\|", "|"), resolve))),
    );
  return h(
    "div.wider",
    { tabindex: 0 },
    h("table", h("thead", row("th")(head)), h("tbody", body.map(row("td")))),
  );
}

function inline(text, resolve) {
  const parts = [];
  let at = 0;
  for (const match of text.matchAll(INLINE)) {
    parts.push(text.slice(at, match.index), span(match, resolve));
    at = match.index + match[0].length;
  }
  return [...parts, text.slice(at)];
}

function span([, , code, isImage, label, target, strong, emphasized, url, id, escaped], resolve) {
  if (code) return h("code", code);
  if (isImage) return h("img", { src: resolve(target), alt: label });
  if (target)
    return resolve(target)
      ? h("a", { href: resolve(target) }, inline(label, resolve))
      : inline(label, resolve);
  if (strong) return h("strong", inline(strong, resolve));
  if (emphasized) return h("em", inline(emphasized, resolve));
  if (url) return h("a", { href: url }, url);
  return id ? h("span", { id }) : escaped;
}
