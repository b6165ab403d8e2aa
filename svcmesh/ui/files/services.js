// All services, those with problems first.

import { h } from "./dom.js";
import { summarizeOutput } from "./gist.js";
import { byText, chooser, list, memoize } from "./list.js";
import { RANKS, count, heading, emptyMessage, state, tags, tools } from "./parts.js";
import { to } from "./router.js";

export const title = () => "Services";

export function sources({ params }) {
  return {
    services: { at: "/v1/internal/ui/services", params, wait: true },
    overview: { at: "/v1/agent/overview", params, or: null },
  };
}

const byName = (one, other) => byText(one.name, other.name);
const ORDERS = {
  "": ["health", (one, other) => one.rank - other.rank || byName(one, other)],
  name: ["name", byName],
  instances: ["instances", (one, other) => other.instances - one.instances || byName(one, other)],
};

/** Map each service with a problem, its own or its node's, to the severity and description. */
export const serviceProblems = memoize((overview) => {
  const found = new Map();
  const note = (name, one, text) => found.has(name) || found.set(name, [one.Severity, text]);
  const problems = overview?.Problems ?? [];
  for (const one of problems.filter(({ Subject }) => Subject === "service")) {
    const [cause] = one.Causes;
    note(one.Name, one, cause ? `${one.Text}: ${cause.Node} ${summarizeOutput(cause.Text)}` : one.Text);
  }
  for (const one of problems) one.Services.forEach((name) => note(name, one, `${one.Name} ${one.Text}`));
  return found;
});

const rows = memoize((services, overview) =>
  services.map((one) => {
    // Fall back to the check counts: the overview may be denied, and lists only the worst problems.
    const checks = one.ChecksCritical ? "degraded" : one.ChecksWarning ? "warning" : "healthy";
    // A token that cannot read the service's nodes sees no instances.
    const seen = one.InstanceCount ? checks : "unknown";
    const [severity, text] = serviceProblems(overview).get(one.Name) ?? [seen, ""];
    const [name, tags, instances] = [one.Name, one.Tags ?? [], one.InstanceCount];
    return { name, tags, instances, severity, text, rank: RANKS.indexOf(severity) };
  }),
);

const choose = chooser(ORDERS, (one) => [one.name, one.severity, one.text, ...one.tags].join(" "));

export function view(context, { services, overview }) {
  const { dc, query } = context;
  const all = rows(services, overview);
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
    all.length ? null : emptyMessage(context, "There are no services"),
  ];
}
