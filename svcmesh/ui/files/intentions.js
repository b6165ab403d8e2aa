// The service mesh's intentions, and the connections that sidecars denied.

import { h } from "./dom.js";
import { chooser, memoize } from "./list.js";
import { count, emptyMessage, heading, noneReadable, serviceLink, since, tools } from "./parts.js";

export const title = () => "Intentions";

export function sources({ params }) {
  return {
    intentions: { at: "/v1/connect/intentions", params, wait: true, everyMs: 5000 },
    seen: { at: "/v1/connect/intentions/seen", params, or: null },
  };
}

const SHOWN = 200;
const ORDERS = { "": ["precedence", () => 0] };
const chooseIntentions = chooser(ORDERS, (one) =>
  [one.SourceName, one.DestinationName, one.Action, one.Description].join(" "),
);
const chooseDenials = chooser(
  { "": ["time", (one, other) => Date.parse(other.Last) - Date.parse(one.Last)] },
  (one) => [one.Source, one.Destination, one.By, one.From].join(" "),
);

const denialsOf = memoize((seen) =>
  (seen ?? []).flatMap((pair) => pair.Refused.map((one) => ({ ...pair, ...one }))),
);

export function view(context, { intentions, seen }) {
  const { dc, query } = context;
  const link = (name) => (name ? serviceLink(dc, name, name === "*" ? "any service" : name) : "unknown");
  const pair = (source, destination) => [link(source), " → ", link(destination)];
  const matching = new Set(chooseIntentions(intentions, query));
  // An intention for any source or destination also applies to the service that the filter names.
  const found = intentions.filter(
    (one) => matching.has(one) || [one.SourceName, one.DestinationName].includes("*"),
  );
  const denials = chooseDenials(denialsOf(seen), query);
  const none = query.filter
    ? "None match the filter."
    : noneReadable(context, "None were reported in the last 7 days");
  const reason = ({ Why: why }) => {
    const intention = intentions.find((one) => one.ID === why);
    if (intention) return ["intention ", pair(intention.SourceName, intention.DestinationName)];
    if (!/^[\da-f-]{36}$/.test(why)) return why || "no intention allows it";
    return `an intention that was deleted${context.isPartial ? ", or that your token cannot read" : ""}`;
  };
  return [
    heading("Intentions"),
    tools(context, ORDERS, found.length, intentions.length, "intention"),
    table(["Call", "Changed", "Description"], found, (one) => [
      [h("strong", one.Action), " ", pair(one.SourceName, one.DestinationName)],
      since(one.UpdatedAt),
      one.Description,
    ]),
    intentions.length ? null : emptyMessage(context, "There are no intentions"),
    h("h2", "Denied calls"),
    table(["Call", "Denied", "Reason"], denials, (one) => [
      pair(one.Source, one.Destination),
      [`${count(one.Count, "connection")} by ${one.By}, last `, since(one.Last), ` from ${one.From}`],
      reason(one),
    ]) ?? h("p.about", seen ? none : "Unknown: the servers did not provide them."),
  ];
}

/** Render the first items as a table, or return null if there are none. */
function table(titles, items, cells) {
  if (!items.length) return null;
  const row = (tag, contents) =>
    h(
      "tr",
      contents.map((content) => h(tag, content)),
    );
  return h(
    "div.wider",
    { tabindex: 0 },
    h(
      "table",
      h("thead", row("th", titles)),
      h(
        "tbody",
        items.slice(0, SHOWN).map((item) => row("td", cells(item))),
      ),
    ),
    items.length > SHOWN ? h("p.about", `and ${items.length - SHOWN} more: use the filter`) : null,
  );
}
