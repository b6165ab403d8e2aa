// The locks page: sessions, and the locks that they hold or wait for.

import { path, put } from "./api.js";
import { act } from "./actions.js";
import { h } from "./dom.js";
import { byText, chooser, list, memoize } from "./list.js";
import { decode } from "./names.js";
import { count, duration, facts, heading, emptyMessage, since, tools } from "./parts.js";
import { keyPlace } from "./keys.js";
import { to } from "./router.js";

export const title = () => "Locks";

export function sources({ params }) {
  return {
    locks: { at: "/v1/kv/", params: { ...params, locks: true, exact: true }, wait: true },
    sessions: { at: "/v1/session/list", params },
  };
}

/** Return the key prefix that a `svcmesh lock` session wants, which is part of the session's name. */
const wanted = (session) => / at '(.*)'$/.exec(session.Name)?.[1];

/** Return the creation time in a UUIDv7 session ID; null for sessions created by version 0.1.0. */
function began(id) {
  return id[14] === "7" ? new Date(parseInt(id.slice(0, 8) + id.slice(9, 13), 16)).toISOString() : null;
}

const rows = memoize((locks, sessions) => {
  const held = Map.groupBy(locks, (item) => item.Session);
  return sessions.map((session) => {
    const keys = (held.get(session.ID) ?? []).map((item) => item.Key);
    const wants = keys.length ? undefined : wanted(session);
    return { id: session.ID, name: session.Name, node: session.Node, ttl: session.TTL, keys, wants, session };
  });
});

const byName = (item, other) => byText(item.name, other.name) || byText(item.id, other.id);
const rank = (item) => (item.keys.length ? 0 : item.wants ? 1 : 2);
const ORDERS = {
  "": [
    "lock",
    (item, other) =>
      rank(item) - rank(other) ||
      byText(item.keys[0] ?? item.wants ?? "", other.keys[0] ?? other.wants ?? "") ||
      byName(item, other),
  ],
  name: ["name", byName],
  node: ["node", (item, other) => byText(item.node, other.node) || byName(item, other)],
};
const choose = chooser(ORDERS, (item) => [item.name, item.node, item.id, item.wants, ...item.keys].join(" "));

export function view(context, { locks, sessions }) {
  const { dc, query, rest } = context;
  const all = rows(locks, sessions);
  const chosen = all.find((item) => item.id === decode(rest[0] ?? ""));
  if (chosen) return detail(context, chosen, all);
  const found = choose(all, query);
  return [
    heading("Locks", { about: `${count(locks.length, "locked key")}, ${count(sessions.length, "session")}` }),
    tools(context, ORDERS, found.length, all.length, "session"),
    list(found, "Sessions", (item) => ({
      key: item.id,
      href: to(dc, "sessions", [item.id]),
      cells: [
        h("span.about", item.keys.length ? "Holds" : item.wants ? "Waits for" : "Idle"),
        h(
          "strong",
          item.keys[0] ?? item.wants ?? "–",
          item.keys.length > 1 ? ` and ${item.keys.length - 1} more` : "",
        ),
        h("span.wide", began(item.id) && duration(began(item.id))),
        h("span.more", `on ${item.node}: ${item.name || item.id}`),
      ],
    })),
    all.length ? null : emptyMessage(context, "There are no locks or sessions"),
  ];
}

function detail(context, { id, name, node, ttl, keys, wants, session }, all) {
  const { dc, params, isReadOnly } = context;
  const fate = session.Behavior === "delete" ? "deleted" : "released";
  const delay = session.LockDelay / 1e9;
  const checks = [...(session.NodeChecks ?? []), ...(session.ServiceChecks ?? []).map((item) => item.ID)];
  const waiting = all.filter((item) => item.wants && keys.some((key) => key.startsWith(item.wants)));
  return [
    heading(name || id, {
      up: ["Locks", to(dc, "sessions")],
      about: wants ? `Waits for ${wants}` : `Holds ${count(keys.length, "key")}`,
      actions: h(
        "button",
        {
          disabled: isReadOnly,
          onclick: () =>
            act({
              verb: "End session",
              text: keys.length
                ? `${keys.join(", ")} will be ${fate}, and can be locked again after ${delay} s. ` +
                  "The session's client may keep working until it notices."
                : "The session holds no locks. Its client will need a new session.",
              run: () => put(path`/v1/session/destroy/${id}`, params),
            }),
        },
        "End session",
      ),
    }),
    facts([
      ["Holds", keys.map((key) => h("p", h("a", { href: keyPlace(dc, key, "edit") }, key)))],
      [
        "Waiting",
        waiting.map((item) =>
          h("p", h("a", { href: to(dc, "sessions", [item.id]) }, item.name), ` on ${item.node}`),
        ),
      ],
      ["Node", h("a", { href: to(dc, "nodes", [node]) }, node)],
      ["TTL", ttl || "no time limit"],
      ["Checks", checks.join(", ")],
      ["Created", began(id) && since(began(id))],
      ["ID", id],
    ]),
  ];
}
