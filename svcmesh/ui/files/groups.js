// Divides hosts into the groups of the map: by zone, region, version or a node metadata key.

import { byText } from "./list.js";

/** A key with more values than this, such as a serial number, would give each host a box of its own. */
const GROUPS_MAX = 120;
const META = "meta.";

const metaOf = ({ Meta: meta }, key) => (meta && Object.hasOwn(meta, key) ? meta[key] : "");

/** Clusters that predate Consul's `locality` often keep their zones in the node metadata. */
export const zoneOf = (host) => host.Zone || metaOf(host, "zone");

/** The built-in groupings by their name in the URL. `valueOf` returns a host's group, or nothing. */
const BUILT_IN = new Map([
  ["", { title: "zone", valueOf: zoneOf }],
  ["region", { title: "region", valueOf: (host) => host.Region }],
  ["version", { title: "version", valueOf: (host) => host.Version }],
]);

/** Return the grouping with this name in the URL, or the one by zone if there is none. */
export function grouping(name) {
  if (!name.startsWith(META)) return BUILT_IN.get(name) ?? BUILT_IN.get("");
  const key = name.slice(META.length);
  return { title: key, valueOf: (host) => metaOf(host, key) };
}

/** Return the names of the groupings that apply to `hosts`. */
export function groupingNames(hosts) {
  const keys = new Set();
  for (const host of hosts) for (const key in host.Meta) keys.add(key);
  // Without a locality, this key is the same as the grouping by zone.
  if (!hosts.some((one) => one.Zone)) keys.delete("zone");
  const hasRegions = hosts.some((one) => one.Region);
  return [
    "",
    ...(hasRegions ? ["region"] : []),
    "version",
    ...[...keys].sort(byText).map((key) => META + key),
  ];
}

/**
 * Return the groups of `hosts` as `{key, label, filter, hosts}`, in an order that does not depend on any
 * host's state. `filter` finds the group's hosts in the list of nodes, and is empty for a group of leftovers.
 */
export function groupsOf(hosts, name) {
  const { title, valueOf } = grouping(name);
  // Zones in different regions may have the same name.
  const someRegion = hosts.find((one) => one.Region)?.Region;
  const hasRegions = valueOf === zoneOf && hosts.some((one) => one.Region && one.Region !== someRegion);
  const byLabel = Map.groupBy(hosts, (host) => {
    const value = valueOf(host) || "";
    return value && hasRegions && host.Region ? `${host.Region} / ${value}` : value;
  });
  const labels = [...byLabel.keys()].filter(Boolean).sort(byText);
  const groups = labels.slice(0, GROUPS_MAX).map((label) => {
    const [first] = byLabel.get(label);
    const region = hasRegions && first.Region ? ` region=${first.Region}` : "";
    return {
      key: `=${label}`,
      label,
      filter: `${title}=${valueOf(first)}${region}`,
      hosts: byLabel.get(label),
    };
  });
  const rest = labels.slice(GROUPS_MAX);
  if (rest.length) {
    groups.push({
      key: "rest",
      label: `${rest.length} more values`,
      hosts: rest.flatMap((one) => byLabel.get(one)),
    });
  }
  if (byLabel.has("")) groups.push({ key: "none", label: `No ${title}`, hosts: byLabel.get("") });
  return groups;
}
