// Round-trip time estimates from network coordinates, and a map of the datacenters based on them.

import { h } from "./dom.js";

/** Estimate the round-trip time between two Vivaldi coordinates in milliseconds, as Consul does. */
export function roundTripMs(one, other) {
  const plain = Math.hypot(...one.Vec.map((x, place) => x - other.Vec[place])) + one.Height + other.Height;
  const adjusted = plain + one.Adjustment + other.Adjustment;
  return 1000 * (adjusted > 0 ? adjusted : plain);
}

const [WIDTH_MAX, HEIGHT, MARGIN] = [720, 320, 60];

/** Return the shortest round trip between two datacenters' servers in milliseconds; null if unknown. */
function between(one, other) {
  const all = one.Coordinates.flatMap((a) => other.Coordinates.map((b) => roundTripMs(a.Coord, b.Coord)));
  return all.length ? Math.min(...all) : null;
}

/** Return points in a plane whose distances approximate `wanted(i, j)`, using spring relaxation. */
function arranged(number, wanted) {
  const points = Array.from({ length: number }, (_, i) => [Math.cos(2 * i), Math.sin(2 * i)]);
  for (let step = 0; step < 300; step += 1) {
    for (let i = 0; i < number; i += 1) {
      for (let j = 0; j < i; j += 1) {
        const [dx, dy] = [points[j][0] - points[i][0], points[j][1] - points[i][1]];
        const distance = Math.hypot(dx, dy) || 1e-9;
        const pull = (0.1 * (distance - wanted(i, j))) / distance;
        points[i] = [points[i][0] + dx * pull, points[i][1] + dy * pull];
        points[j] = [points[j][0] - dx * pull, points[j][1] - dy * pull];
      }
    }
  }
  return points;
}

/** Render the map. `places` is the response of `/v1/coordinate/datacenters`. */
export function map(places) {
  // The square root keeps nearby datacenters apart when another one is very distant.
  const points = arranged(places.length, (i, j) => Math.sqrt(between(places[i], places[j]) ?? 1) + 0.5);
  const [xs, ys] = [points.map(([x]) => x), points.map(([, y]) => y)];
  const width = Math.min(WIDTH_MAX, document.getElementById("main").clientWidth - 32);
  const scale = Math.min(
    (width - 2 * MARGIN) / (Math.max(...xs) - Math.min(...xs) || 1),
    (HEIGHT - 2 * MARGIN) / (Math.max(...ys) - Math.min(...ys) || 1e-9),
  );
  const middle = (all) => (Math.max(...all) + Math.min(...all)) / 2;
  const at = points.map(([x, y]) => [
    width / 2 + (x - middle(xs)) * scale,
    HEIGHT / 2 + (y - middle(ys)) * scale,
  ]);
  const pairs = places.flatMap((one, i) => places.slice(0, i).map((other, j) => [i, j, between(one, other)]));
  return h(
    "svg.map",
    {
      viewBox: `0 0 ${width} ${HEIGHT}`,
      role: "img",
      "aria-label": "Map of datacenters by round-trip time",
    },
    pairs.map(([i, j]) => h("line", { x1: at[i][0], y1: at[i][1], x2: at[j][0], y2: at[j][1] })),
    pairs.map(([i, j, ms]) =>
      h(
        "text.quiet",
        { x: (at[i][0] + at[j][0]) / 2, y: (at[i][1] + at[j][1]) / 2 - 6 },
        ms === null ? "" : `${ms.toFixed(1)} ms`,
      ),
    ),
    at.map(([cx, cy]) => h("circle", { cx, cy, r: 9 })),
    at.map(([x, y], i) => h("text", { x, y: y + 28 }, places[i].Datacenter)),
  );
}
