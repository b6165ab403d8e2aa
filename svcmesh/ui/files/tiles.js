// The tiles of the map, and their keyboard navigation. The style sheet draws each state's symbol.

import { h } from "./dom.js";
import { to } from "./router.js";

/** The label of each state of a host, in the order of the legend. */
export const HOST_STATES = {
  failed: "failed",
  suspected: "suspected",
  failing: "with a failing check",
  flapping: "flapping",
  warning: "with a warning",
  maintenance: "in maintenance",
  unknown: "unknown",
  left: "left",
  alive: "healthy",
};

/** Return a host's state. One that only a later release knows is unknown. */
export const stateOf = (host) => (Object.hasOwn(HOST_STATES, host.State) ? host.State : "unknown");

/** Return the name of a host's state among those of `state` in parts.js. */
export const statusOf = (host) => (stateOf(host) === "alive" ? "healthy" : stateOf(host));

/** Return a host's state as a phrase that can follow its name. `isOld` if it may be out of date. */
export function describeState(host, isOld = false) {
  const state = stateOf(host);
  const prefix = host.Role === "external" ? "external, " : "alive, ";
  return `${isOld ? "last known: " : ""}${["failing", "warning"].includes(state) ? prefix : ""}${HOST_STATES[state]}`;
}

/** Render a state's symbol outside the map. */
export const symbol = (state) => h("i.tile", { class: state, "aria-hidden": "true" });

/** The last rendering of each host. `draw` skips an element that it has drawn before. */
const rendered = new WeakMap();

/**
 * Render a host as a link to its page. With `isNamed`, the name is shown beside the symbol. Only the tile
 * with `isFirst` is a tab stop, so that Tab does not pass through thousands of hosts.
 */
export function tile(dc, host, { isNamed, isLeader, isMatch, isFirst, isOld }) {
  const variant = isNamed + 2 * isLeader + 4 * isMatch + 8 * isFirst + 16 * isOld;
  const last = rendered.get(host);
  if (last?.variant === variant && last.dc === dc) return last.element;
  const role = isLeader ? "leader" : host.Role === "server" && "server";
  const props = {
    key: host.Name,
    href: to(dc, "nodes", [host.Name]),
    tabindex: isFirst ? 0 : -1,
    class: [isNamed ? "named" : `tile ${stateOf(host)}`, isMatch && "match"].filter(Boolean).join(" "),
    "aria-label": [host.Name, role, describeState(host, isOld), host.Reason].filter(Boolean).join(", "),
  };
  const badge = role && h("span.role", { class: role }, isLeader && "★ ", role);
  const element = h("a", props, isNamed ? [symbol(stateOf(host)), h("span", host.Name), badge] : []);
  rendered.set(host, { dc, variant, element });
  return element;
}

const TILES = ".members a";
const PROBLEM = ":not(.alive, .left, :has(> .alive, > .left))";

/** Return the tile that contains an event's target, or null. */
export const tileAt = ({ target }) => target.closest(TILES);

/** Move the focus between tiles. Page Down and Page Up skip to the next host that needs attention. */
export function moveFocus(event) {
  const from = tileAt(event);
  if (!from || event.altKey || event.ctrlKey || event.metaKey) return;
  const all = [...event.currentTarget.querySelectorAll(TILES)];
  const place = all.indexOf(from);
  const [before, after] = [all.slice(0, place).reverse(), all.slice(place + 1)];
  const find = {
    ArrowLeft: () => before[0],
    ArrowRight: () => after[0],
    ArrowUp: () => inNextRow(from, before),
    ArrowDown: () => inNextRow(from, after),
    Home: () => all[0],
    End: () => all.at(-1),
    PageUp: () => before.find((one) => one.matches(PROBLEM)),
    PageDown: () => after.find((one) => one.matches(PROBLEM)),
  }[event.key];
  if (!find) return;
  event.preventDefault();
  find()?.focus();
}

/** Return the tile nearest to `from` in the first other row of `others`, which lead away from it. */
function inNextRow(from, others) {
  const { left, top } = from.getBoundingClientRect();
  let nearest = null;
  for (const one of others) {
    const box = one.getBoundingClientRect();
    if (!nearest && box.top === top && one.parentNode === from.parentNode) continue;
    if (nearest && (box.top !== nearest.top || one.parentNode !== nearest.one.parentNode)) break;
    const distance = Math.abs(box.left - left);
    if (!nearest || distance < nearest.distance) nearest = { one, distance, top: box.top };
  }
  return nearest?.one;
}
