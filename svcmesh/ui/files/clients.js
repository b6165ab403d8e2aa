// The clients of one service, from the lookup statistics.

import { get, token } from "./api.js";
import { h } from "./dom.js";
import { at, count, since } from "./parts.js";
import { to } from "./router.js";

const REFRESH_MS = 5000;
const ROWS_SHOWN = 50;
const AGENTS_SHOWN = 5;
const RESULTS = { empty: "no usable instance", unknown: "not registered", error: "error" };

/** The latest response or error. It is not one of the page's sources, which must work without servers. */
let latest = {};

function refresh({ dc, params, redraw }, service) {
  const key = JSON.stringify([dc, service, token.get()]);
  if (latest.key !== key) latest = { key };
  const mine = latest;
  if (mine.isWaiting) return mine;
  mine.isWaiting = true;
  const later = () => {
    mine.isWaiting = false;
    // Drawing the section starts the next request, so polling ends when the user leaves the page.
    if (latest === mine && !document.hidden && document.querySelector(".clients")) redraw();
  };
  get("/v1/lookups", { ...params, service })
    .then(
      ({ value }) => Object.assign(mine, { found: value, error: null }),
      (error) => Object.assign(mine, { found: null, error }),
    )
    .then(() => {
      setTimeout(later, REFRESH_MS);
      if (latest === mine && document.querySelector(".clients")) redraw();
    });
  return mine;
}

export function clients(context, service) {
  const { found, error } = refresh(context, service);
  const reason = error?.status === 404 ? "the agent or the leader runs an earlier release" : error?.message;
  return h(
    "section.clients",
    { "aria-label": "Clients" },
    h("h2", "Clients"),
    found
      ? [rows(context, service, found), limits(context, found)]
      : h("p.about", error ? `Not available: ${reason}` : "Loading"),
  );
}

function rows({ dc }, service, { Lookups: all, Unused: unused }) {
  if (!all.length) {
    const isUnused = unused.some((one) => one.toLowerCase() === service.toLowerCase());
    return h("p", isUnused ? "No client has looked up this service." : "No lookups are visible.");
  }
  const isFailing = (one) => one.Result !== "ok";
  const sorted = [...all].sort((one, other) => isFailing(other) - isFailing(one) || other.Count - one.Count);
  const node = (name) => h("a", { href: to(dc, "nodes", [name]) }, name);
  const row = (one) =>
    h(
      "li",
      { key: JSON.stringify([one.Name, one.Client, one.Agent, one.Protocol]) },
      h("strong", one.Node ? node(one.Node) : [one.Client, h("span.about", " at ", node(one.Agent))]),
      h("span", one.Name, h("span.about", ` by ${one.Protocol === "xds" ? "xDS" : one.Protocol.toUpperCase()}`)),
      h(
        "span",
        count(one.Count, "lookup"),
        one.Failed ? `, ${one.Failed.toLocaleString("en")} failed` : null,
        isFailing(one) ? h("span.about", ` (${RESULTS[one.Result] ?? one.Result})`) : null,
      ),
      h("span.about", since(one.Last)),
    );
  return [
    h("ul", sorted.slice(0, ROWS_SHOWN).map(row)),
    all.length > ROWS_SHOWN
      ? h("p.about", `and ${all.length - ROWS_SHOWN} more: see `, h("code", "svcmesh lookups"))
      : null,
  ];
}

/** Render what limits the completeness of the list. */
function limits({ about }, { KnownSince: known, NoReport: silent }) {
  const more = silent.length - AGENTS_SHOWN;
  return h(
    "p.about",
    ["Known since ", at(known), ", ", since(known), ". Counts and times can be up to 5 minutes old."],
    silent.length
      ? ` No report from ${silent.slice(0, AGENTS_SHOWN).join(", ")}${more > 0 ? ` and ${more} more` : ""}.`
      : null,
    about.datacenters.length > 1 ? " Lookups made in other datacenters are not included." : null,
  );
}
