// Compares the services of all datacenters, differences first, and lists prepared query failover.

import { get, overviewSource } from "./api.js";
import { serversOf, sign } from "./chooser.js";
import { h } from "./dom.js";
import { byText, chooser, memoize } from "./list.js";
import { isTemporary } from "./live.js";
import { at, count, heading, mark, noneReadable, serviceLink, tools } from "./parts.js";
import { failover } from "./queries.js";
import { show, to } from "./router.js";

export const title = (_, values) =>
  values?.datacenters.length === 2
    ? `Services in ${values.datacenters.map((one) => one.Name).join(" and ")}`
    : "Datacenters";

export function sources() {
  return {
    datacenters: { at: "/v1/agent/datacenters" },
    services: { at: "/v1/catalog/services", params: { global: true }, or: null },
    versions: { load: fetchVersions, everyMs: REFRESH_MS },
    verdicts: { load: fetchVerdicts },
    overview: { ...overviewSource({}), or: null },
    queries: { at: "/v1/query", wait: true, or: [] },
  };
}

const REFRESH_MS = 10000;
const REMOTE_MS = 2000;

/** Return `convert(response)` by datacenter. It is null for one that does not respond, and absent if it refuses. */
async function fetchFromAll(at, convert, signal) {
  const found = new Map();
  const fetchFrom = async ({ Name: dc }) => {
    const limited = AbortSignal.any([signal, AbortSignal.timeout(REMOTE_MS)]);
    try {
      found.set(dc, convert((await get(at, { dc }, limited)).value));
    } catch (error) {
      if (isTemporary(error)) found.set(dc, null);
    }
  };
  const { value: datacenters } = await get("/v1/agent/datacenters", {}, signal);
  await Promise.all(datacenters.filter((one) => !one.Lost).map(fetchFrom));
  return found;
}

const versionsOf = (services) =>
  new Map(services.map((one) => [one.Name.toLowerCase(), one.Versions.join(", ")]));

const statusesOf = ({ Services: services, SeesAll: seesAll }) => ({
  statuses: new Map(services.map((one) => [one.Name.toLowerCase(), one.Status])),
  seesAll,
});

const fetchVersions = (signal) => fetchFromAll("/v1/catalog/details", versionsOf, signal);
const fetchVerdicts = (signal) => fetchFromAll("/v1/internal/ui/verdicts", statusesOf, signal);

const SHOWN = 200;
const PLANNED = ["maintenance", "withdrawn"];

/** One row per service, with a cell per datacenter, whether the known cells differ, and a severity rank. */
const rows = memoize((services, datacenters, versionsByDc, verdictsByDc, seesAllHere) =>
  services.map(({ Service: name, Datacenters: places }) => {
    const cells = datacenters.map(({ Name: dc, Lost: isLost }) => ({
      dc,
      isLost,
      counts: places.find((one) => one.Datacenter === dc),
      version: versionsByDc.get(dc)?.get(name),
      status: verdictsByDc.get(dc)?.statuses.get(name),
      mayBeHidden: !(verdictsByDc.get(dc)?.seesAll ?? seesAllHere),
      // Only the datacenter itself can confirm that it does not have the service.
      isAbsent: versionsByDc.get(dc)?.has(name) === false,
    }));
    const there = cells.filter((one) => one.counts && !one.isLost);
    const out = there.filter((one) => one.counts.Healthy < one.counts.Instances);
    const failing = out.filter((one) => !PLANNED.includes(one.status)).map((one) => one.counts);
    const versions = new Set(cells.map((one) => one.version).filter(Boolean));
    return {
      name,
      cells,
      isDifferent: out.length > 0 || cells.some((one) => one.isAbsent) || versions.size > 1,
      rank: failing.some((one) => !one.Healthy) ? 0 : failing.length ? 1 : versions.size > 1 ? 2 : 3,
    };
  }),
);

const ORDERS = {
  "": ["rank", (one, other) => one.rank - other.rank || byText(one.name, other.name)],
};
const choose = chooser(ORDERS, (one) => one.name);

function cell(name, { dc, isLost, isAbsent, status, mayBeHidden, counts, version }) {
  if (!counts) return h("td.about", isAbsent ? `none${mayBeHidden ? " visible" : ""}` : "unknown");
  const { Instances: all, Healthy: healthy } = counts;
  const text = `${healthy} of ${all}`;
  if (isLost) return h("td.about", `last known: ${text}`);
  const isMarked = status && status !== "healthy";
  return h(
    "td",
    serviceLink(dc, name, isMarked ? [mark(status), " ", h("strong", { class: status }, text)] : text),
    version ? h("span.about", ` ${version}`) : null,
  );
}

export function view(context, { datacenters, services, versions, verdicts, overview, queries }) {
  const { about, dc, query, redraw } = context;
  const names = datacenters.map((one) => one.Name);
  const failing = queries.filter(failover);
  if (names.length < 2) {
    return [
      heading("Datacenters"),
      h(
        "p.well",
        `${dc} is the only datacenter. To join another, set `,
        h("code", "retry_join_wan"),
        " in its configuration.",
      ),
    ];
  }
  const all = services ? rows(services, datacenters, versions, verdicts, overview?.SeesAll) : [];
  const differing = all.filter((one) => one.isDifferent);
  const isAll = Boolean(query.all) || !differing.length;
  const found = choose(isAll ? all : differing, query);
  const declaredFailed = (name) => {
    const began = overview?.Problems.find((one) => one.Subject === "datacenter" && one.Name === name)?.Since;
    return began && [", declared failed at ", at(began)];
  };
  const condition = (one) => {
    if (one.Lost) return [sign(one), " unreachable", declaredFailed(one.Name)];
    if (versions.get(one.Name) === null) return [mark("unknown"), " not responding"];
    return [sign(one), " ", [serversOf(one), one.RttMs && `${one.RttMs} ms away`].filter(Boolean).join(", ")];
  };
  const chip = (text, value) =>
    h(
      "button",
      {
        "aria-pressed": String(isAll === Boolean(value)),
        onclick: () => {
          show({ all: value });
          query.all = value;
          redraw();
        },
      },
      text,
    );
  return [
    heading(title(context, { datacenters })),
    h(
      "div.cluster",
      datacenters.map((one) =>
        h("span", { key: one.Name }, h("a", { href: to(one.Name, "now") }, one.Name), " ", condition(one)),
      ),
    ),
    !services && h("p.note", "The services of the datacenters are not available."),
    h("div.chips", chip(`Only differences ${differing.length}`, ""), chip(`All ${all.length}`, "yes")),
    tools(context, { "": ["difference"] }, found.length, all.length, "service"),
    h(
      "div.wider",
      h(
        "table",
        h(
          "thead",
          h(
            "tr",
            h("th", "Service"),
            names.map((name) => h("th", { key: name }, name)),
          ),
        ),
        h(
          "tbody",
          found.slice(0, SHOWN).map((one) =>
            h(
              "tr",
              { key: one.name },
              h("th", { scope: "row" }, one.name),
              one.cells.map((each) => cell(one.name, each)),
            ),
          ),
        ),
      ),
    ),
    found.length > SHOWN
      ? h("p.about", `and ${count(found.length - SHOWN, "service")} more: filter them by name`)
      : null,
    h("h2", `Failover from ${about.dc}`),
    failing.length
      ? h(
          "ul.rows",
          failing.map((one) =>
            h(
              "li",
              { key: one.ID },
              h(
                "a",
                { href: to(about.dc, "queries", [one.ID]) },
                h("span.about", "Query"),
                h("strong", one.Name || one.ID),
                h("span.wide", one.Service.Service),
                h("span.more", `to ${failover(one)}`),
              ),
            ),
          ),
        )
      : h("p.about", noneReadable(context, "There is no prepared query with a failover")),
  ];
}
