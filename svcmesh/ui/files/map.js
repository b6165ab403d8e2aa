// The map of the cluster: a tile for each host, in a box for each zone, beside the other datacenters.

import { draw, h } from "./dom.js";
import { grouping, groupingNames, groupsOf, zoneOf } from "./groups.js";
import { knownHosts } from "./hosts.js";
import { memoize } from "./list.js";
import { neighbors } from "./neighbors.js";
import { count, errorText, written } from "./parts.js";
import { show, to } from "./router.js";
import { HOST_STATES, describeState, moveFocus, stateOf, symbol, tile, tileAt } from "./tiles.js";

/** The name of each tile size in the style sheet, and the most hosts for which it is used. */
const SIZES = [
  ["named", 24],
  ["large", 200],
  ["medium", 800],
  ["small", 2500],
  ["tiny", Infinity],
];

/** The name and position of the tile under the pointer or with the focus, or null. */
let pointed = null;

/** The arguments of the last call of `clusterMap`. */
let lastArguments = null;

/** Redraw the map, if there is one, without the rest of the page. */
export function redrawMap() {
  const section = document.querySelector(".cluster-map");
  // The previous page stays visible while the next one loads.
  if (section && !lastArguments[0].visit.aborted) draw(section, clusterMap(...lastArguments).children);
}

/** Render the map. `matches` is the set of host names to highlight, or null to show all hosts alike. */
export function clusterMap(context, overview, matches = null) {
  lastArguments = [context, overview, matches];
  const { dc, query } = context;
  const { hosts, error } = knownHosts();
  const [group, leader] = [query.group ?? "", overview.Store?.Leader ?? ""];
  const point = (event) => {
    const found = ["pointerover", "focusin"].includes(event.type) && tileAt(event);
    // The pointer crosses the gaps between tiles, where the tooltip would flicker.
    if (found ? found.key === pointed?.name : !pointed || event.target.matches(".members")) return;
    pointed = found ? { name: found.key, visit: context.visit, ...positionOf(found) } : null;
    // Removing a focused tile causes an event in the middle of drawing.
    queueMicrotask(redrawMap);
  };
  const onkeydown = (event) => (event.key === "Escape" ? point(event) : moveFocus(event));
  const shown = pointed?.visit === context.visit && hosts?.find((one) => one.Name === pointed.name);
  if (!shown) pointed = null;
  const isOld = context.isOld || Boolean(error);
  const groups = hosts ? boxes(dc, hosts, group, leader, matches, isOld) : [];
  const size = sizeOf(hosts?.length ?? 0);
  return h(
    "section.cluster-map",
    { "aria-label": "Map of the cluster" },
    h(
      "div.hosts",
      { class: error && "old" },
      h(
        "div.title",
        h("h2", dc, " ", hosts && h("span.about", count(presentCount(hosts), "host"))),
        hosts?.length ? groupChooser(context, namesOf(hosts), group) : null,
      ),
      h(
        "div.groups",
        {
          class: [size, matches && "filtered"].filter(Boolean).join(" "),
          onpointerover: point,
          onpointerleave: point,
          onfocusin: point,
          onfocusout: point,
          onkeydown,
        },
        groups.map((one) => one.element),
      ),
      hosts?.length ? legend(dc, groups, group) : null,
      note(overview, hosts, error),
    ),
    neighbors(context, overview),
    shown && tooltip(shown, shown.Name === leader, isOld),
  );
}

const sizeOf = (hostCount) => SIZES.find(([, most]) => hostCount <= most)[0];
/** A host that has left keeps its tile for a day, but is no longer counted. */
const presentCount = (hosts) => hosts.reduce((sum, one) => sum + (one.State !== "left"), 0);
const namesOf = memoize(groupingNames);

/** Return the URL of the list of nodes with this filter. */
const listOf = (dc, filter, group) =>
  `${to(dc, "nodes")}?${new URLSearchParams({ filter, ...(group && { group }) })}`;

function groupChooser({ query, redraw }, names, group) {
  const onchange = ({ target }) => {
    show({ group: target.value });
    query.group = target.value;
    redraw();
  };
  const option = (name) => h("option", { value: name }, grouping(name).title);
  return h(
    "label",
    "Group by ",
    h("select", { value: group, onchange }, [...new Set([...names, group])].map(option)),
  );
}

/** Each group's last rendering by its key. Most changes leave all but one group as they were. */
let drawnBoxes = new Map();

const isSame = (one, other) =>
  one.length === other.length && one.every((each, place) => each === other[place]);

/** Return each group as `{element, states}`: its box, and its hosts by state. */
const boxes = memoize((dc, hosts, group, leader, matches, isOld) => {
  const groups = groupsOf(hosts, group);
  const earlier = drawnBoxes;
  drawnBoxes = new Map();
  return groups.map((one, place) => {
    const view = {
      dc,
      group,
      leader,
      matches,
      isOld,
      total: hosts.length,
      isFirst: place === 0,
      isOnly: groups.length === 1,
    };
    const given = [one.label, one.filter, ...Object.values(view)];
    let drawn = earlier.get(one.key);
    if (!drawn || !isSame(drawn.given, given) || !isSame(drawn.hosts, one.hosts)) {
      const states = Map.groupBy(one.hosts, stateOf);
      drawn = { given, hosts: one.hosts, states, element: box(one, states, view) };
    }
    drawnBoxes.set(one.key, drawn);
    return drawn;
  });
});

function box({ key, label, filter, hosts }, states, view) {
  const { dc, group, leader, matches, isOld, total, isFirst, isOnly } = view;
  const present = presentCount(hosts);
  // Servers come first, with their names, because a mark would be lost on a tiny tile.
  const isServer = (one) => one.Role === "server";
  const ordered = hosts.filter(isServer).concat(hosts.filter((one) => !isServer(one)));
  const areAllNamed = sizeOf(total) === "named";
  const render = (host, place) =>
    tile(dc, host, {
      isNamed: areAllNamed || isServer(host),
      isLeader: host.Name === leader,
      isMatch: Boolean(matches?.has(host.Name)),
      isFirst: isFirst && place === 0,
      isOld,
    });
  const worst = ["failed", "suspected", "failing", "flapping"].find((state) => states.has(state));
  const isMostlyFailed = 2 * (states.get("failed")?.length ?? 0) > present;
  return h(
    "div.group",
    {
      key,
      role: "group",
      "aria-label": label,
      class: isMostlyFailed && "down",
      css: { "--share": hosts.length / total },
    },
    isOnly && !filter
      ? null
      : h(
          "h3",
          filter
            ? h("a", { href: listOf(dc, filter, group), tabindex: -1, title: label }, label)
            : h("span", label),
          worst
            ? h(
                "b",
                { class: worst, title: HOST_STATES[worst] },
                symbol(worst),
                `${written(states.get(worst).length)}/${written(present)} `,
                worst === "failing" ? "unhealthy" : worst,
              )
            : h("span.about", count(present, "host")),
        ),
    h("div.members", ordered.map(render)),
  );
}

const legend = memoize((dc, groups, group) => {
  const countOf = (state) => groups.reduce((sum, one) => sum + (one.states.get(state)?.length ?? 0), 0);
  const entry = ([state, label]) =>
    h(
      "li",
      { key: state },
      h(
        "a",
        { href: listOf(dc, `state=${state}`, group) },
        symbol(state),
        h("b", written(countOf(state))),
        ` ${label}`,
      ),
    );
  return h(
    "ul.legend",
    Object.entries(HOST_STATES)
      .filter(([state]) => countOf(state))
      .map(entry),
  );
});

/** Explain why the map is empty or out of date. */
function note(overview, hosts, error) {
  if (error) {
    const what = hosts ? "These are the last known states" : "The hosts are unknown";
    return h("p.about", { role: "status" }, `${what}: ${errorText(error)}`);
  }
  if (!hosts) return h("p.waiting", "Loading the hosts …");
  return hosts.length
    ? null
    : h("p.about", overview.SeesAll ? "There are no hosts." : "Your token cannot read any host.");
}

/** Return where a tile's tooltip goes, in pixels from the top left corner of the map. */
function positionOf(element) {
  const [box, around] = [element, element.closest(".cluster-map")].map((one) => one.getBoundingClientRect());
  return { x: box.left - around.left, y: box.bottom - around.top };
}

function tooltip(host, isLeader, isOld) {
  const facts = [isLeader ? "leader" : host.Role, zoneOf(host), host.Address, host.Version];
  return h(
    "div.tooltip",
    { role: "tooltip", css: { "--x": `${pointed.x}px`, "--y": `${pointed.y}px` } },
    h("p", symbol(stateOf(host)), h("strong", host.Name), " ", describeState(host, isOld)),
    host.Reason && h("p.reason", host.Reason),
    h("p.about", facts.filter(Boolean).join(" · ")),
  );
}
