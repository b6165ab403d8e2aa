// The changes that preceded a problem. They are never presented as its cause.

import { edit, edits, WINDOW_MS } from "./changes.js";
import { h } from "./dom.js";
import { count, namedLinks } from "./parts.js";
import { to } from "./router.js";
import { span } from "./times.js";

const SHOWN = 2;
const NAMES_MAX = 3;
const EVENTS = ["registered", "deregistered", "redefined"];

/**
 * Set `changes` and `changeCount` on an entry and its effects. The same change to several services or nodes
 * becomes one, with all of them in `names`. An effect does not repeat the changes of its root cause.
 */
export function addChanges(root) {
  const listed = new Set();
  for (const entry of [root, ...root.then]) {
    const merged = new Map();
    for (const change of entry.all.flatMap((one) => one.Before)) {
      const values = JSON.stringify([change.Subject, change.What, change.From, change.To, change.Also]);
      const identity = `${change.Name} ${change.At} ${values}`;
      if (listed.has(identity)) continue;
      listed.add(identity);
      const key = change.NodeCount ? values : identity;
      if (!merged.has(key)) merged.set(key, { ...change, names: [] });
      merged.get(key).names.push(change.Name);
    }
    entry.changes = [...merged.values()].sort((one, other) => other.names.length - one.names.length);
    entry.changeCount =
      merged.size + Math.max(...entry.all.map((one) => one.BeforeCount - one.Before.length));
  }
  return root;
}

const lead = (seconds) => (seconds < 1 ? "<1 s" : span(seconds * 1000));

/** Return "4 s after its version changed" for a problem, or null if no such value changed. */
export function firstChange({ Name: name, Before: [change] }) {
  if (!change || change.Seconds < 0 || EVENTS.includes(change.What)) return null;
  const own = change.Name === name && `its ${change.What}`;
  const what = { key: "a key", intention: "an intention" }[change.Subject] ?? (own || change.Name);
  return `${lead(change.Seconds)} after ${what} changed`;
}

/** Render an entry's first changes, and a link to the others. */
export function changeLines(context, { one, all, changes, changeCount }) {
  const line = (change) =>
    h(
      "div.before",
      h("b", h("i.diamond"), change.Seconds < 0 ? "same time:" : `${lead(change.Seconds)} earlier:`),
      h("span", describe(context, change, all.length > 1 ? null : one.Name)),
    );
  const more = () => {
    const earliest = Math.min(Date.parse(one.Since) - WINDOW_MS, ...changes.map(({ At }) => Date.parse(At)));
    const [since, until] = [earliest, Date.parse(one.Since) + 3000].map((ms) => new Date(ms).toISOString());
    const href = `${to(context.dc, "now", ["changes"])}?${new URLSearchParams({ since, until })}`;
    return h("div.before", h("span", h("a", { href }, `and ${count(changeCount - SHOWN, "more change")}`)));
  };
  return h("div", changes.slice(0, SHOWN).map(line), changeCount > SHOWN && one.Since && more());
}

function describe(context, change, ownName) {
  const { Subject: subject, Name: name, What: what, From: from, To: value, Note: note, names } = change;
  const named = (all, total, noun) => namedLinks(context.dc, noun, all, total, NAMES_MAX);
  if (subject === "key" || subject === "intention") {
    const href = to(context.dc, "kv", [name, "edit"]);
    return [
      `${subject} `,
      subject === "key" ? h("a", { href }, name) : name,
      from || value ? [": ", edit("", from, value)] : ` ${what}`,
      note && ` (“${note}”)`,
      author(context, change.By),
    ];
  }
  const text = EVENTS.includes(what)
    ? [what, (from || value) && ` (version ${from || value})`]
    : edits([change, ...change.Also]);
  const isOne = names.length === 1;
  const nodes = isOne ? named(change.Nodes, change.NodeCount, "node") : named(names, names.length, "node");
  if (subject === "node") return ["node ", text, " on ", nodes];
  return [
    !(isOne && name === ownName) && [named(names, names.length, "service"), ": "],
    text,
    isOne && change.NodeCount > 0 && [" on ", nodes, note && h("span.about", `; ${note}`)],
  ];
}

/** The module that names tokens. It is loaded on demand, because only clusters with ACLs need it. */
let authors = null;

function author(context, accessor) {
  if (!accessor) return null;
  if (authors) return `, ${authors.author(context, accessor)}`;
  import("./authors.js").then((module) => {
    authors = module;
    context.redraw();
  });
  return null;
}
