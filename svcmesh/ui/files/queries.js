// The list of prepared queries.

import { overviewSource } from "./api.js";
import { h } from "./dom.js";
import { byText, chooser, list } from "./list.js";
import { heading, emptyMessage, tools } from "./parts.js";
import { to } from "./router.js";

const REFRESH_MS = 3000;

export const title = () => "Queries";

export function sources({ params }) {
  return {
    queries: { at: "/v1/query", params, wait: true },
    overview: { ...overviewSource(params), or: null, everyMs: REFRESH_MS },
  };
}

/** Describe the datacenters that a query fails over to. */
export function failover({
  Service: {
    Failover: { NearestN: nearest, Datacenters: names, Targets: targets },
  },
}) {
  const listed = targets ? targets.map((item) => item.Datacenter) : (names ?? []);
  const closest = nearest > 1 ? `the ${nearest} nearest datacenters` : "the nearest datacenter";
  return [nearest && closest, ...listed].filter(Boolean).join(", then ");
}

const ORDERS = { "": ["name", (item, other) => byText(item.Name, other.Name)] };
const choose = chooser(ORDERS, (item) => `${item.Name} ${item.Service.Service} ${failover(item)} ${item.ID}`);

export function view(context, { queries, overview }) {
  const { dc, query } = context;
  const found = choose(queries, query);
  const failingOver = new Set(overview?.QueriesFailingOver);
  return [
    heading("Queries", { actions: h("a.button", { href: to(dc, "queries", ["create"]) }, "New query") }),
    tools(context, ORDERS, found.length, queries.length, "query", "queries"),
    list(found, "Queries", (item) => ({
      key: item.ID,
      href: to(dc, "queries", [item.ID]),
      cells: [
        h("span.about", item.Template.Type ? "Template" : "Query"),
        h("strong", item.Name || item.ID),
        h("span.wide", item.Service.Service),
        failingOver.has(item.Name)
          ? h("span.more", h("b", "No local instance:"), ` asks ${failover(item)}`)
          : h("span.more", failover(item) && `fails over to ${failover(item)}`),
      ],
    })),
    queries.length
      ? null
      : [
          emptyMessage(context, "There are no queries"),
          h(
            "p.about",
            "A query gives clients a name for a service that you can point elsewhere later, ",
            "or fail over to another datacenter.",
          ),
        ],
  ];
}
