// The datacenter selector in the header, and the status of the selected datacenter.

import { h } from "./dom.js";
import { count, mark } from "./parts.js";
import { to } from "./router.js";

/** How many path segments to keep when switching datacenters. Other pages fall back to their list. */
const EVERYWHERE = { services: 1, kv: Infinity };

/** Return the URL of the current page, including its filter, in datacenter `dc`. */
const there = (dc, { screen, rest }) =>
  to(dc, screen) +
  rest
    .slice(0, EVERYWHERE[screen] ?? 0)
    .map((one) => `/${one}`)
    .join("") +
  location.search;

/** Return a datacenter's health from its server counts, which are unknown for a Consul datacenter. */
export function healthOf({ Servers: servers, Alive: alive, Lost: isLost }) {
  if (!servers) return "unknown";
  return isLost ? "outage" : alive < servers ? "degraded" : "healthy";
}

const SIGNS = { healthy: "●", degraded: "▲", outage: "✕", unknown: "○" };

export function sign(one) {
  return h("span", { class: `sign ${healthOf(one)}`, title: serversOf(one) }, SIGNS[healthOf(one)]);
}

export const serversOf = ({ Servers: servers, Alive: alive }) =>
  servers ? `${alive} of ${servers} server${servers === 1 ? "" : "s"}` : "";

const away = (one) => (one.RttMs ? `${one.RttMs} ms away` : "");

/** The nouns for a number of problems, where the name of their severity is not enough. */
const NOUNS = { outage: ["outage"], warning: ["warning"], maintenance: ["in maintenance", "in maintenance"] };

/** Render the number of the most severe problems, as a link to them. `overview` is null if it is unknown. */
export function status(dc, overview) {
  const link = (severity, text) =>
    h("a.status", { href: to(dc, "now"), class: severity }, mark(severity), h("span", text));
  // The counts are ordered by severity.
  const [severity, number] = Object.entries(overview?.Counts ?? {}).find(([, one]) => one) ?? [];
  if (overview?.Problems?.[0]?.Subject === "zone" && severity === "degraded") return link(severity, "Zone failure");
  if (severity) return link(severity, count(number, ...(NOUNS[severity] ?? [severity, severity])));
  if (!overview || overview.Complete === false) return link("unknown", "Status unknown");
  return overview.SeesAll ? link("healthy", "Healthy") : link("unknown", "No visible problems");
}

export function datacenters(at, dc, about) {
  const all = about.datacenters;
  if (all.length < 2) return h("span.dc", dc);
  const close = ({ currentTarget }) => (currentTarget.closest("details").open = false);
  return h(
    "details.dc",
    {
      class: dc === about.dc ? "" : "elsewhere",
      onfocusout: (event) =>
        event.currentTarget.contains(event.relatedTarget) || (event.currentTarget.open = false),
    },
    h("summary", { "aria-label": `Datacenter ${dc}: switch datacenter` }, dc, " ▾"),
    h(
      "ul",
      all.map((one) =>
        h(
          "li",
          { key: one.Name },
          h(
            "a",
            {
              href: there(one.Name, at),
              onclick: close,
              "aria-current": one.Name === dc ? "true" : null,
            },
            sign(one),
            " ",
            h("strong", one.Name),
            h("span.about", [serversOf(one), away(one)].filter(Boolean).join(", ")),
          ),
        ),
      ),
      h("li", h("a", { href: to(about.dc, "datacenters"), onclick: close }, "Side by side")),
    ),
  );
}
