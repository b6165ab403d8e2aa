// The other datacenters beside the map: their servers, round-trip times, and whether they are reachable.

import { serversOf } from "./chooser.js";
import { h } from "./dom.js";
import { byText } from "./list.js";
import { to } from "./router.js";
import { symbol } from "./tiles.js";

/** With more datacenters than this, each takes one line, and they are set in columns. */
const ROOMY_MAX = 6;
const SERVERS_SHOWN = 7;

/** Render all datacenters except the selected one, sorted by name so that they keep their places. */
export function neighbors({ dc, isHere, about }, overview) {
  // If no server answers, only the names are known. `about` is too old to supply the rest.
  const all = new Map(about.datacenters.map(({ Name }) => [Name, { Name }]));
  for (const one of overview.Datacenters ?? []) all.set(one.Name, one);
  all.delete(dc);
  if (!all.size) return null;
  // The round-trip times are measured from the agent's own datacenter.
  const roundTrips = new Map(isHere ? about.datacenters.map((one) => [one.Name, one.RttMs]) : []);
  const others = [...all.values()].sort((one, other) => byText(one.Name, other.Name));
  return h(
    "div.neighbors",
    { class: others.length > ROOMY_MAX && "many" },
    h("div.title", h("h2", "Other datacenters")),
    h(
      "ul",
      others.map((one) => neighbor(one, roundTrips.get(one.Name))),
    ),
  );
}

function neighbor(datacenter, rttMs) {
  const { Name: name, Servers: servers = 0, Alive: alive } = datacenter;
  const [state, text] = verdict(datacenter, rttMs);
  // Gossip may list the servers of an unreachable datacenter as alive.
  const serverState = (place) => (place >= alive ? "failed" : datacenter.Lost ? "unknown" : "alive");
  const places = [...Array(Math.min(servers, SERVERS_SHOWN)).keys()]
    .map((place) => servers - 1 - place)
    .reverse();
  const title = [name, serversOf(datacenter) && `${serversOf(datacenter)} alive`, text]
    .filter(Boolean)
    .join(", ");
  return h(
    "li",
    { key: name },
    h(
      "a",
      { href: to(name, "now"), class: state, title, "aria-label": title },
      h("strong", name),
      h("span.servers", servers ? places.map((place) => symbol(serverState(place))) : symbol("unknown")),
      h("span.verdict", text),
    ),
  );
}

/** Return the class and text for a datacenter. Without a count of its servers, nothing is known about it. */
function verdict({ Servers: servers, Lost: isLost, Leaderless: isLeaderless }, rttMs) {
  if (!servers) return ["", "unknown"];
  if (isLost) return ["down", "unreachable"];
  if (isLeaderless) return ["impaired", "no leader"];
  return ["", typeof rttMs === "number" ? `${rttMs < 10 ? rttMs : Math.round(rttMs)} ms` : "reachable"];
}
