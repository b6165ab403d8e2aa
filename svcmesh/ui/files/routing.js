// Draws a service's routing policies: the stages in order, with the one in effect highlighted.

import { h } from "./dom.js";
import { RANKS, count, mark, serviceLink } from "./parts.js";

/** The state, title and explanation of each step. */
const STEPS = {
  targets: ["healthy", "Normal", "The targets receive the traffic."],
  failover: ["degraded", "Failover", "The targets have too few healthy instances that this agent can reach."],
  "fail-open": ["outage", "Fail open", "Nothing is healthy, so failing instances are returned."],
  stale: ["outage", "Stale", "The last known instances of an unreachable datacenter are returned."],
  unreachable: ["outage", "Unreachable", "Nothing is healthy, and a datacenter is unreachable."],
  none: ["outage", "No answer", "No target that receives traffic has a healthy instance."],
};
/** Replace those entries while the default policy moves the service's traffic. */
const MOVE_STEPS = {
  targets: ["withdrawn", "Moved", "The default policy moves traffic to its targets."],
  failover: ["healthy", "Not moved", "The default policy's targets have no healthy instance."],
};
/** Replaces the step `none` if ACLs hide instances, because DNS may well return those. */
const NONE_VISIBLE = ["unknown", "Unknown", "No instance that your token can read is healthy."];
const OLD = ["unknown", "Unknown", "These are the last known stages."];
export const FILTERED =
  "Instances that your token cannot read are not counted, so DNS may answer differently.";
const KINDS = { targets: "Targets", failover: "Failover", nearest: "Nearest datacenter" };

/** Return the `STEPS` entry of a policy. The agent evaluates policies with the user's token. */
function stepOf({ Step: step, Withdrawn: isWithdrawn, Move: isMove }, isFiltered) {
  if (isMove && step in MOVE_STEPS) return MOVE_STEPS[step];
  const found = STEPS[step] ?? ["unknown", step, ""];
  if (isWithdrawn) return ["withdrawn", found[1], "The targets were withdrawn on request."];
  return isFiltered && step === "none" ? NONE_VISIBLE : found;
}

/** "5%". A share is rounded to neither 0 nor 100% unless it is exactly that. */
function percent(share) {
  const isExtreme = share < 0.001 || share > 0.999;
  return `${Number((share * 100).toFixed(isExtreme ? 4 : 1))}%`;
}

function healthOf(target, isServing, isWithdrawn) {
  if (target.Unreachable)
    return ["failed", isServing ? `unreachable, ${target.Selected} last known` : "unreachable"];
  if (target.Healthy === null) return ["unknown", target.Weight ? "looked up when needed" : "not looked up"];
  if (target.Healthy) return ["healthy", `${target.Healthy} healthy`];
  return [isWithdrawn ? "withdrawn" : "critical", "none healthy"];
}

/** Render a target. `share` is its current share, or null if its stage is not in effect. */
function target(dc, one, share, [status, ...notes]) {
  return h(
    "li",
    serviceLink(one.Datacenter || dc, one.Service, one.Name),
    h("strong", share !== null && percent(share)),
    share !== null && h("span.share", { css: { "--share": percent(share) } }),
    h("span.about", mark(status), " ", notes.filter(Boolean).join(" · ")),
  );
}

const scopeOf = ({ Scope: scope, Selected: selected }) =>
  scope && `${selected} ${scope.startsWith("node ") ? "on" : "in"} ${scope}`;

function targets(dc, all, isActive, isWithdrawn) {
  const total = all.reduce((sum, one) => sum + one.Weight, 0);
  return all.map((one) => {
    const planned = one.Weight / total;
    const isPlanned = isActive ? Math.abs(one.Share - planned) < 1e-5 : all.length === 1;
    return target(dc, one, isActive ? one.Share : null, [
      ...healthOf(one, one.Share > 0, isWithdrawn),
      isActive && scopeOf(one),
      !isPlanned && `set to ${percent(planned)}`,
    ]);
  });
}

/** Return the stages as `{title, isActive, rows}`, followed by the fail-open rule. */
function stagesOf(dc, policy) {
  // The API attributes the failing instances to the first stage.
  const isOpen = policy.Step === "fail-open";
  const stages = policy.Stages.map((stage) => {
    const isActive = stage.Active && !isOpen;
    const rows = targets(dc, stage.Targets, isActive, policy.Withdrawn);
    return { title: KINDS[stage.Kind], isActive, rows };
  });
  if (policy.NearestN && !policy.Stages.some((stage) => stage.Kind === "nearest")) {
    stages.push({ title: KINDS.nearest, rows: h("li.about", "No other datacenter is known") });
  }
  if (policy.FailOpen) {
    const failing = policy.Stages[0].Targets.filter((one) => isOpen && one.Selected).map((one) =>
      target(dc, one, one.Share, ["critical", scopeOf(one) || count(one.Selected, "failing instance")]),
    );
    const rows = isOpen ? failing : h("li.about", "Failing instances, if nothing is healthy");
    stages.push({ title: "Fail open", isActive: isOpen, rows });
  }
  return stages;
}

function picture({ dc, about, isOld }, policy, isFiltered) {
  const [status, title, explanation] = isOld ? OLD : stepOf(policy, isFiltered);
  const stages = stagesOf(dc, policy);
  const active = stages.findIndex((stage) => stage.isActive);
  const options = [
    policy.Inherited && "Inherited from the default policy (*).",
    policy.Prefer && `Prefers the client's ${policy.Prefer}.`,
    policy.MinHealthy > 1 && `Needs ${policy.MinHealthy} healthy instances.`,
    policy.Weighted && "Returns one address, chosen by the instances' weights.",
    isFiltered && FILTERED,
  ].filter(Boolean);
  return h(
    "figure.routing",
    { key: policy.Name, class: status },
    h(
      "figcaption",
      h("h2", `Routing of ${policy.Name}.service.${about.domain}`),
      h(
        "p",
        mark(status),
        " ",
        h("strong", { class: status }, `${title}.`),
        ` ${explanation} `,
        options.join(" "),
      ),
    ),
    h(
      "ol",
      stages.map((stage, place) =>
        h(
          "li",
          { "aria-current": stage.isActive && "step" },
          h(
            "h3",
            stage.title,
            h("span", stage.isActive ? "In effect" : place > active && active >= 0 ? "Standby" : "Skipped"),
          ),
          h("ul", stage.rows),
        ),
      ),
    ),
  );
}

/** Render the policies that `GET /v1/routing?status` returns. `isFiltered` if ACLs hide instances. */
export function routing(context, policies, isFiltered) {
  return h(
    "div",
    policies.map((policy) => picture(context, policy, isFiltered)),
  );
}

/** Describe a policy's rules in a few words, such as "canary.web 5%, web 95%, failover to spare". */
function rulesOf({ Name: name, Stages: [{ Targets: all }], ...policy }) {
  const total = all.reduce((sum, one) => sum + one.Weight, 0);
  const rules = [
    ...(all.length > 1
      ? all.map((one) => `${one.Name} ${percent(one.Weight / total)}`)
      : all.filter((one) => one.Name !== name).map((one) => `to ${one.Name}`)),
    policy.Prefer && `prefers ${policy.Prefer}`,
    policy.Failover?.length && `failover to ${policy.Failover.join(" or ")}`,
    policy.NearestN && "failover to nearest datacenter",
    policy.MinHealthy > 1 && `needs ${policy.MinHealthy} healthy`,
    policy.FailOpen && "fail open",
    policy.Weighted && "weighted",
  ].filter(Boolean);
  const label = policy.Inherited ? "inherited: " : name.includes(".") ? `${name}: ` : "";
  return `${label}${rules.join(", ") || "default rules"}`;
}

/**
 * Summarize a service's policies for a list, as `{status, alert, rules}`. `alert` names the most severe
 * step in effect, and is empty while all policies use their targets.
 */
export function summarizeRouting(policies, isFiltered) {
  const statusOf = (policy) => stepOf(policy, isFiltered)[0];
  const sorted = policies.toSorted(
    (one, other) =>
      RANKS.indexOf(statusOf(one)) - RANKS.indexOf(statusOf(other)) || one.Name.length - other.Name.length,
  );
  const { Step: step } = sorted[0];
  const [, title] = stepOf(sorted[0], isFiltered);
  const alert = ["failover", "fail-open"].includes(step)
    ? `${title} in effect`
    : step === "targets"
      ? ""
      : title;
  return { status: statusOf(sorted[0]), alert, rules: sorted.map(rulesOf).join("; ") };
}
