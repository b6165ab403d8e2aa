// All services, those with problems first.

import { h } from "./dom.js";
import { byText, chooser, list, memoize } from "./list.js";
import { RANKS, count, heading, emptyMessage, firstService, state, tags, tools } from "./parts.js";
import { to } from "./router.js";
import { REFRESH_MS, serviceProblems } from "./verdicts.js";

export const title = () => "Services";

export function sources({ params }) {
  return {
    services: { at: "/v1/internal/ui/services", params, wait: true },
    details: { at: "/v1/catalog/details", params, or: [] },
    overview: { at: "/v1/agent/overview", params, or: null, everyMs: REFRESH_MS },
  };
}

const byName = (one, other) => byText(one.name, other.name);
const ORDERS = {
  "": ["health", (one, other) => one.rank - other.rank || byName(one, other)],
  name: ["name", byName],
  instances: ["instances", (one, other) => other.instances - one.instances || byName(one, other)],
};

const rows = memoize((services, details, overview) => {
  const detailsOf = new Map(details.map((one) => [one.Name, [...one.Addresses, ...one.Meta]]));
  return services.map((one) => {
    // Fall back to the check counts: the overview may be denied, and lists only the worst problems.
    const checks = one.ChecksCritical ? "degraded" : one.ChecksWarning ? "warning" : "healthy";
    // A token that cannot read the service's nodes sees no instances.
    const seen = one.InstanceCount ? checks : "unknown";
    const problems = serviceProblems(overview);
    // A sidecar that fails along with its service is reported as part of that service.
    const served = checks !== "healthy" && problems.get(one.ProxyFor?.[0]);
    const [severity, text] = problems.get(one.Name) ?? (served || [seen, ""]);
    const terms = [...(detailsOf.get(one.Name) ?? []), ...new Set(one.Nodes)];
    const [name, tags, instances] = [one.Name, one.Tags ?? [], one.InstanceCount];
    return { name, tags, instances, severity, text, terms, rank: RANKS.indexOf(severity) };
  });
});

const choose = chooser(ORDERS, (one) =>
  [one.name, one.severity, one.text, ...one.tags, ...one.terms].join(" "),
);

export function view(context, { services, details, overview }) {
  const { dc, query } = context;
  const all = rows(services, details, overview);
  const found = choose(all, query);
  return [
    heading("Services"),
    tools(context, ORDERS, found.length, all.length, "service"),
    list(found, "Services", (one) => ({
      key: one.name,
      href: to(dc, "services", [one.name]),
      cells: [
        state(one.severity),
        h("strong", one.name),
        h("span.number", count(one.instances, "instance")),
        h("span.more", one.text || tags(context, one.tags)),
      ],
    })),
    overview?.SeesAll && all.every((one) => one.name === "consul")
      ? firstService()
      : !all.length && emptyMessage(context, "There are no services"),
  ];
}
