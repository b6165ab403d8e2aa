// All nodes, those with problems first.

import { h } from "./dom.js";
import { map, roundTripMs } from "./distances.js";
import { byText, chooser, headings, list, memoize } from "./list.js";
import { RANKS, heading, state, tools } from "./parts.js";
import { to } from "./router.js";
import { listsAll, nodeProblems } from "./verdicts.js";

export const title = () => "Nodes";

export function sources({ isHere, params }) {
  return {
    overview: { at: "/v1/agent/overview", params, wait: true },
    nodes: { at: "/v1/catalog/nodes", params },
    members: isHere && { at: "/v1/agent/members", or: [] },
    places: { at: "/v1/coordinate/nodes", params, or: [] },
    far: { at: "/v1/coordinate/datacenters", or: [] },
  };
}

const byName = (one, other) => byText(one.name, other.name);
const ORDERS = {
  "": ["health", (one, other) => one.rank - other.rank || byName(one, other)],
  name: ["name", byName],
  distance: [
    "round trip",
    (one, other) => (one.rttMs ?? Infinity) - (other.rttMs ?? Infinity) || byName(one, other),
  ],
};

/** Used for a remote datacenter's members. A constant, so that memoization works. */
const NONE = [];

const rows = memoize((overview, nodes, members, places) => {
  const member = new Map(members.map((one) => [one.Name, one]));
  const where = new Map(places.map((one) => [one.Node, one.Coord]));
  const here = where.get(overview.Node);
  const unlisted = listsAll(overview) ? "healthy" : "unknown";
  return nodes.map((node) => {
    const [severity, text] = nodeProblems(overview).get(node.Node) ?? [unlisted, ""];
    const tags = member.get(node.Node)?.Tags;
    const there = where.get(node.Node);
    return {
      name: node.Node,
      address: node.Address,
      severity,
      rank: RANKS.indexOf(severity),
      text,
      terms: [
        ...Object.values(node.TaggedAddresses ?? {}),
        ...Object.entries(node.Meta ?? {}).map((pair) => pair.join("=")),
      ],
      role: !tags ? "" : tags.role === "consul" ? "server" : "client",
      version: tags?.svcmesh ?? "",
      rttMs: here && there && node.Node !== overview.Node ? roundTripMs(here, there) : null,
    };
  });
});

const choose = chooser(ORDERS, (one) =>
  [one.name, one.address, one.severity, one.text, one.role, one.version, ...one.terms].join(" "),
);

export function view(context, { overview, nodes, members = NONE, places, far }) {
  const { dc, query } = context;
  const all = rows(overview, nodes, members, places);
  const found = choose(all, query);
  return [
    heading("Nodes", {
      actions:
        context.isHere &&
        h("button", { onclick: async () => (await import("./doctor.js")).examine() }, "Diagnose"),
    }),
    far.length > 1 ? h("details", h("summary", "Distances between datacenters"), map(far)) : null,
    tools(context, ORDERS, found.length, all.length, "node"),
    found.length ? headings(["Node", "Status", "Address", "Problem or role"], true) : null,
    list(found, "Nodes", (one) => ({
      key: one.name,
      href: to(dc, "nodes", [one.name]),
      cells: [
        state(one.severity),
        h("strong", one.name),
        h("span.wide", one.address),
        h(
          "span.more",
          one.text ||
            [one.role, one.version, one.rttMs === null ? "" : `${one.rttMs.toFixed(1)} ms away`]
              .filter(Boolean)
              .join(", "),
        ),
      ],
    })),
  ];
}
