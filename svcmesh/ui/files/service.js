// The page of one service: its DNS names and instances, unavailable instances first.

import { path } from "./api.js";
import { latest } from "./changes.js";
import { clients } from "./clients.js";
import { h } from "./dom.js";
import { lastHour } from "./hours.js";
import { byText, chooser, list, memoize } from "./list.js";
import { decode } from "./names.js";
import {
  RANKS,
  addressOf,
  copyable,
  count,
  facts,
  heading,
  emptyMessage,
  some,
  state,
  tags,
  tools,
} from "./parts.js";
import { to } from "./router.js";
import { routing } from "./routing.js";
import { REFRESH_MS, healthOf, instanceHealth, serviceProblems } from "./verdicts.js";

const TAGS_SHOWN = 3;

const name = ({ rest }) => decode(rest[0]);

export const title = name;

export function sources(context) {
  const { params } = context;
  return {
    instances: {
      at: path`/v1/health/service/${name(context)}`,
      params: { ...params, uncounted: true }, // Looking at a service does not make it used.
      wait: true,
    },
    overview: { at: "/v1/agent/overview", params, or: null, everyMs: REFRESH_MS },
    changes: { at: "/v1/agent/changes", params: { ...params, service: name(context) }, or: [] },
    policies: { at: "/v1/routing", params: { ...params, status: true, service: name(context) }, or: [] },
    everywhere: { at: "/v1/catalog/services", params: { global: true }, or: [] },
  };
}

const byId = (one, other) => byText(one.id, other.id) || byText(one.node, other.node);
const ORDERS = {
  "": ["health", (one, other) => one.rank - other.rank || byId(one, other)],
  name: ["name", byId],
  node: ["node", (one, other) => byText(one.node, other.node) || byId(one, other)],
};

const rows = memoize((instances, overview) =>
  instances.map(({ Node: node, Service: service, Checks: checks }) => {
    const [status, text] = instanceHealth(overview, node.Node, service.ID, checks);
    return {
      id: service.ID,
      node: node.Node,
      tags: service.Tags ?? [],
      status,
      text,
      rank: RANKS.indexOf(status),
      isChecked: checks.some((one) => one.CheckID !== "serfHealth"),
      isOut: ["maintenance", "failed", "critical"].includes(healthOf(checks)[0]),
      meta: Object.entries(service.Meta ?? {}).map((pair) => pair.join("=")),
      address: addressOf(node, service),
    };
  }),
);

/** Return whether `text` is a valid DNS label. */
const isLabel = (text) => /^[\w-]{1,63}$/.test(text);

/** Return a service's DNS names, with one per tag; empty if its name is not a valid DNS label. */
export function namesOf(service, tags, dc, about) {
  const domain = `${service}.service.${dc === about.dc ? "" : `${dc}.`}${about.domain}`;
  return isLabel(service) ? [domain, ...tags.filter(isLabel).map((one) => `${one}.${domain}`)] : [];
}

const tagsOf = memoize((all) => [...new Set(all.flatMap((one) => one.tags))].filter(isLabel));

const choose = chooser(ORDERS, (one) =>
  [one.id, one.node, one.address, one.status, one.text, ...one.tags, ...one.meta].join(" "),
);

/** Return the status of a service that the overview does not list, such as a sidecar. */
function summarize(all) {
  const out = all.filter((one) => one.isOut).length;
  if (out) return [out === all.length ? "outage" : "degraded", `${out} of ${count(all.length, "instance")} down`];
  const hasWarning = all.some((one) => one.status === "warning");
  const note = all.some((one) => one.isChecked) ? "" : ", but no health check tests the service";
  return [hasWarning ? "warning" : "healthy", `${count(all.length, "instance")} in use${note}`];
}

export function view(context, { instances, overview, changes, policies, everywhere }) {
  const { about, dc, query } = context;
  const service = name(context);
  const all = rows(instances, overview);
  const found = choose(all, query);
  const [severity, text] = serviceProblems(overview).get(service) ?? summarize(all);
  const names = namesOf(service, tagsOf(all).slice(0, TAGS_SHOWN), dc, about);
  const others = (everywhere.find((one) => one.Service === service)?.Datacenters ?? []).filter(
    (one) => one.Datacenter !== dc,
  );
  const isLost = (one) => overview?.Datacenters?.some((each) => each.Name === one.Datacenter && each.Lost);
  const dashboard = about.dashboards.service
    ?.replaceAll("{{Service.Name}}", encodeURIComponent(service))
    .replaceAll("{{Datacenter}}", encodeURIComponent(dc))
    .replaceAll(/{{Service\.(Namespace|Partition)}}/g, "default");
  return [
    heading(service, {
      up: ["Services", to(dc, "services")],
      about: all.length ? [state(severity), " ", text] : null,
      actions: dashboard ? h("a", { href: dashboard, rel: "noreferrer" }, "Dashboard") : null,
    }),
    facts([
      [
        "DNS names",
        names.length
          ? names.map((one) => [copyable(one), " "])
          : "None: a DNS label allows at most 63 letters (a to z), digits and hyphens",
      ],
      [
        "Other datacenters",
        some(others, (one) =>
          h(
            "a",
            { href: to(one.Datacenter, "services", [service]) },
            isLost(one)
              ? `${one.Datacenter} (unreachable)`
              : `${one.Datacenter} (${one.Healthy} of ${count(one.Instances, "instance")} healthy)`,
          ),
        ),
      ],
      [
        "Service mesh",
        about.hasMesh &&
          h(
            "a",
            { href: `${to(dc, "intentions")}?${new URLSearchParams({ filter: service })}` },
            "Intentions and denied calls",
          ),
      ],
    ]),
    routing(context, policies),
    overview && all.length ? lastHour(all, changes, overview) : null,
    h(
      "div.sides",
      h(
        "div",
        tools(context, ORDERS, found.length, all.length, "instance"),
        list(found, "Instances", (one) => ({
          key: `${one.node}/${one.id}`,
          href: to(dc, "services", [service, "instances", one.node, one.id]),
          cells: [
            state(one.status),
            h("strong", one.id, h("span.about", ` on ${one.node}`)),
            h("span.wide", one.address),
            h("span.more", one.text || tags(context, one.tags)),
          ],
        })),
        all.length ? null : emptyMessage(context, "There are no instances"),
        clients(context, service),
      ),
      latest(dc, changes),
    ),
  ];
}
