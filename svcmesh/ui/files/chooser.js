// The datacenter selector in the header, with each datacenter's health.

import { h } from "./dom.js";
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

export function datacenters(at, dc, about) {
  const all = about.datacenters;
  const own = all.find((one) => one.Name === dc);
  const name = [dc, own ? [" ", sign(own)] : null];
  if (all.length < 2) return h("span.dc", name);
  const close = ({ currentTarget }) => (currentTarget.closest("details").open = false);
  return h(
    "details.dc",
    {
      class: dc === about.dc ? "" : "elsewhere",
      onfocusout: (event) =>
        event.currentTarget.contains(event.relatedTarget) || (event.currentTarget.open = false),
    },
    h("summary", { "aria-label": `Datacenter ${dc}: switch datacenter` }, name, " ▾"),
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
