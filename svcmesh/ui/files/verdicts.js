// The status of nodes, services and instances. All pages use these functions, so that they agree.

import { summarizeOutput } from "./gist.js";
import { memoize } from "./list.js";
import { RANKS, isMaintenance, serviceOf } from "./parts.js";

/** How often a page refreshes the overview if its own data does not change. */
export const REFRESH_MS = 5000;

/** Consul's name for the check that fails with a node's agent. */
const SERF_CHECK = "Serf Health Status";

/** Return whether ACLs may hide services or nodes from the user. */
export const isFiltered = (overview) => overview?.SeesAll === false;

/** Return the health status that results from `checks`, and the reason. */
export function healthOf(checks) {
  const critical = checks.filter((one) => one.Status === "critical");
  const worst =
    critical.find(isMaintenance) ??
    critical.find((one) => one.CheckID === "serfHealth") ??
    critical[0] ??
    checks.find((one) => one.Status === "warning");
  if (!worst) return ["passing", ""];
  if (isMaintenance(worst)) return ["maintenance", worst.Notes];
  if (worst.CheckID === "serfHealth") return ["failed", "the node does not answer"];
  return [worst.Status, worst.Output ? summarizeOutput(worst.Output) : worst.Name];
}

/** Map each lowercase service name with a problem, its own or its node's, to the severity and description. */
export const serviceProblems = memoize((overview) => {
  const found = new Map();
  const note = (name, one, text) =>
    found.has(name.toLowerCase()) || found.set(name.toLowerCase(), [one.Severity, text]);
  const problems = overview?.Problems ?? [];
  const isOwn = (one) =>
    one.Subject === "service" || (one.Subject === "routing" && ["outage", "withdrawn"].includes(one.Severity));
  const bySeverity = (one, other) => RANKS.indexOf(one.Severity) - RANKS.indexOf(other.Severity);
  for (const one of problems.filter(isOwn).sort(bySeverity)) {
    const [cause] = one.Causes;
    const reason = cause ? ` · ${[cause.Node, summarizeOutput(cause.Text)].filter(Boolean).join(": ")}` : "";
    note(serviceOf(one.Subject, one.Name), one, one.Text + reason);
  }
  for (const one of problems) {
    const text = `${one.Subject === "zone" ? "zone" : ""} ${one.Name} ${one.Text}`.trim();
    one.Services.forEach((name) => note(name, one, text));
  }
  return found;
});

/** Map each node with a problem, its own or its agent's, to the status and description of the worst. */
export const nodeProblems = memoize((overview) => {
  const problems = (overview?.Problems ?? []).filter((one) => ["node", "agent"].includes(one.Subject));
  return new Map(
    problems.reverse().map((one) => {
      // Show an unhealthy node as failed (gossip) or critical (a check), not as degraded.
      const word = one.Causes.some((cause) => cause.Check === SERF_CHECK) ? "failed" : "critical";
      const status = one.Subject === "node" && one.Severity === "degraded" ? word : one.Severity;
      return [one.Name, [status, [one.Text, one.Causes[0]?.Text].filter(Boolean).join(": ")]];
    }),
  );
});

/** Map instances to problems that the current status of their checks does not show. */
const instanceProblems = memoize((overview) => {
  const found = new Map();
  for (const one of overview?.Problems ?? []) {
    for (const cause of one.Causes.filter((each) => each.ServiceID && !each.Check)) {
      found.set(`${cause.Node}/${cause.ServiceID}`, [one.Severity, cause.Text]);
    }
    for (const [node, id] of one.Flapping ?? []) {
      found.set(`${node}/${id}`, ["flapping", "its checks fail and recover repeatedly"]);
    }
  }
  return found;
});

/** Return the status of instance `id` on `node`, and the reason. */
export function instanceHealth(overview, node, id, checks) {
  const [status, reason] = healthOf(checks);
  const known = instanceProblems(overview).get(`${node}/${id}`);
  const isNodeFlapping = nodeProblems(overview).get(node)?.[0] === "flapping";
  if (isNodeFlapping && ["passing", "failed"].includes(status)) return ["flapping", "its node is flapping"];
  const applies = known && (status === "passing" || (known[0] === "flapping" && status !== "maintenance"));
  return applies ? [known[0], reason || known[1]] : [status, reason];
}
