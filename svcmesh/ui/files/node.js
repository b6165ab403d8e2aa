// The page of one node: its gossip state and history, checks and services.

import { path, put } from "./api.js";
import { latest } from "./changes.js";
import { act, maintenance } from "./actions.js";
import { h } from "./dom.js";
import { checkList } from "./instance.js";
import { decode } from "./names.js";
import { at, copyable, facts, heading, state } from "./parts.js";
import { move, to } from "./router.js";
import { REFRESH_MS, healthOf, instanceHealth, nodeProblems } from "./verdicts.js";

const name = ({ rest }) => decode(rest[0]);

export const title = name;

export function sources(context) {
  return {
    node: { at: path`/v1/internal/ui/node/${name(context)}`, params: context.params, wait: true },
    overview: { at: "/v1/agent/overview", params: context.params, or: null, everyMs: REFRESH_MS },
    // The why endpoint covers only the agent's own datacenter.
    why: context.isHere && { at: path`/v1/agent/why/${name(context)}`, or: null },
    members: context.isHere && { at: "/v1/agent/members", or: [] },
    changes: { at: "/v1/agent/changes", params: { ...context.params, node: name(context) }, or: [] },
  };
}

export function view(context, { node, overview, why, members = [], changes }) {
  const { dc } = context;
  const checks = node.Checks.filter((one) => !one.ServiceID);
  const problem = nodeProblems(overview).get(node.Node);
  const [status, text] = problem ?? healthOf(checks);
  const tags = members.find((one) => one.Name === node.Node)?.Tags;
  return [
    heading(node.Node, {
      up: ["Nodes", to(dc, "nodes")],
      about: [
        state(status),
        " ",
        status === "passing" ? "The node's checks pass" : text,
        !problem && status === "failed" && why?.Timeline.length ? `: ${why.Timeline.at(-1).Text}` : null,
      ],
      actions: actions(context, checks, why),
    }),
    h(
      "div.sides",
      h(
        "div",
        why?.Timeline.length
          ? [
              h("h2", "Gossip history"),
              h(
                "ol.history",
                why.Timeline.map((step) => h("li", at(step.At), " ", step.Text)),
              ),
            ]
          : null,
        h("h2", "Services"),
        node.Services.length
          ? h(
              "ul.rows",
              node.Services.map((one) => {
                const [health, reason] = instanceHealth(
                  overview,
                  node.Node,
                  one.ID,
                  node.Checks.filter((check) => !check.ServiceID || check.ServiceID === one.ID),
                );
                return h(
                  "li",
                  { key: one.ID },
                  h(
                    "a",
                    { href: to(dc, "services", [one.Service, "instances", node.Node, one.ID]) },
                    state(health),
                    h("strong", one.Service),
                    h("span.wide", `port ${one.Port}`),
                    h("span.more", reason || (one.Tags ?? []).join(", ")),
                  ),
                );
              }),
            )
          : h("p.about", "None."),
        h("h2", "Node checks"),
        checkList(checks),
        h("h2", "About"),
        facts([
          ["Address", copyable(node.Address)],
          [
            "Agent",
            tags &&
              `${tags.role === "consul" ? "server" : "client"}, ${tags.svcmesh ? `svcmesh ${tags.svcmesh}` : `build ${tags.build}`}`,
          ],
          ["ID", node.ID],
          ...Object.entries(node.Meta ?? {}),
        ]),
      ),
      latest(dc, changes),
    ),
  ];
}

function actions(context, checks, why) {
  const node = name(context);
  const forget = () =>
    act({
      verb: "Force leave",
      text: `All agents remove ${node} and its services now instead of in three days. If it comes back, it rejoins.`,
      run: () => put(path`/v1/agent/force-leave/${node}`),
      then: () => move(to(context.dc, "nodes")),
    });
  if (why?.Status === "failed") return h("button", { onclick: forget }, "Force leave");
  if (healthOf(checks)[0] === "failed") return null; // No agent is running to enable maintenance.
  return maintenance(context, node, {
    isOn: checks.some((one) => one.CheckID === "_node_maintenance"),
    what: `all services of ${node}`,
  });
}
