// Compares the services of all datacenters, differences first, and lists prepared query failover.

import { serversOf, sign } from "./chooser.js";
import { h } from "./dom.js";
import { byText, chooser, memoize } from "./list.js";
import { count, heading, mark, tools } from "./parts.js";
import { failover } from "./queries.js";
import { show, to } from "./router.js";

export const title = (_, values) =>
  values?.datacenters.length === 2
    ? `Services in ${values.datacenters.map((one) => one.Name).join(" and ")}`
    : "Datacenters";

export function sources() {
  return {
    datacenters: { at: "/v1/agent/datacenters" },
    services: { at: "/v1/catalog/services", params: { global: true }, or: [] },
    queries: { at: "/v1/query", wait: true, or: [] },
  };
}

const SHOWN = 200;

/** One row per service, with a cell per datacenter, whether they differ, and a severity rank. */
const rows = memoize((services, names) =>
  services.map(({ Service: name, Datacenters: places }) => {
    const cells = names.map((dc) => places.find((one) => one.Datacenter === dc));
    const there = cells.filter(Boolean);
    const out = there.filter((one) => one.Healthy < one.Instances);
    const versions = new Set(there.map((one) => one.Version).filter(Boolean));
    return {
      name,
      cells,
      isDifferent: out.length > 0 || there.length < names.length || versions.size > 1,
      rank: there.some((one) => !one.Healthy) ? 0 : out.length ? 1 : versions.size > 1 ? 2 : 3,
    };
  }),
);

const ORDERS = {
  "": ["rank", (one, other) => one.rank - other.rank || byText(one.name, other.name)],
};
const choose = chooser(ORDERS, (one) => one.name);

function cell(dc, name, found) {
  if (!found) return h("td.about", "none");
  const { Instances: all, Healthy: healthy, Version: version } = found;
  const text = `${healthy} of ${all}`;
  const severity = healthy ? "degraded" : "outage";
  return h(
    "td",
    h(
      "a",
      { href: to(dc, "services", [name]) },
      healthy < all ? [mark(severity), " ", h("strong", { class: severity }, text)] : text,
    ),
    version ? h("span.about", ` ${version}`) : null,
  );
}

export function view(context, { datacenters, services, queries }) {
  const { dc, query, redraw } = context;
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
  const all = rows(services, names);
  const differing = all.filter((one) => one.isDifferent);
  const isAll = Boolean(query.all) || !differing.length;
  const found = choose(isAll ? all : differing, query);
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
        h(
          "span",
          { key: one.Name },
          h("a", { href: to(one.Name, "now") }, one.Name),
          " ",
          sign(one),
          ` ${[serversOf(one), one.RttMs ? `${one.RttMs} ms away` : ""].filter(Boolean).join(", ")}`,
        ),
      ),
    ),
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
              one.cells.map((each, place) => cell(names[place], one.name, each)),
            ),
          ),
        ),
      ),
    ),
    found.length > SHOWN
      ? h("p.about", `and ${count(found.length - SHOWN, "service")} more: filter them by name`)
      : null,
    h("h2", "Failover"),
    failing.length
      ? h(
          "ul.rows",
          failing.map((one) =>
            h(
              "li",
              { key: one.ID },
              h(
                "a",
                { href: to(dc, "queries", [one.ID]) },
                h("span.about", "Query"),
                h("strong", one.Name || one.ID),
                h("span.wide", one.Service.Service),
                h("span.more", `to ${failover(one)}`),
              ),
            ),
          ),
        )
      : h("p.about", "No prepared query fails over to another datacenter."),
  ];
}
