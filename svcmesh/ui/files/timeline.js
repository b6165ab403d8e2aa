// The overview's timeline: when each problem began, and which changes preceded it.

import { isDeliberate } from "./changes.js";
import { h } from "./dom.js";
import { count, mark } from "./parts.js";
import { to } from "./router.js";
import { clock, now } from "./times.js";

const ROWS_MAX = 8;
/** Older problems do not stretch the axis. */
const RECENT_MS = 6 * 3600000;
const AXIS_MS_MIN = 30000;
const TICKS_MAX = 6;
const TICK_STEPS_S = [15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200];

let rendered = null;

/** Render the timeline for the list's `entries`. `changes` are the latest catalog changes. */
export function timeline(dc, entries, changes) {
  if (!rendered || !(matchMedia("(hover: hover)").matches && document.querySelector(".timeline:hover"))) {
    rendered = render(dc, entries.slice(0, ROWS_MAX), changes);
  }
  return rendered;
}

/** Return when an entry's first problem began, or NaN if that is unknown. */
const startOf = ({ all }) => Math.min(...all.map((one) => Date.parse(one.Since)));

const WORST_FIRST = ["outage", "degraded", "flapping", "warning"];

/** Return the severity of an entry's worst current problem, so that a cause has its effect's color. */
function worstOf({ one, then }) {
  const current = [one, ...then.map((effect) => effect.one)].filter((each) => !each.isOver);
  const worst = WORST_FIRST.find((severity) => current.some((each) => each.Severity === severity));
  return worst ?? current[0]?.Severity ?? "over";
}

function render(dc, rows, changes) {
  const end = now();
  const starts = rows.map(startOf).filter((ms) => end - ms < RECENT_MS);
  if (!starts.length) return null;
  // A third of the axis lies before the first problem, or more if its changes need the room.
  const times = rows.flatMap((row) => row.changes.map((one) => Date.parse(one.At)));
  const ages = times.map((ms) => end - ms).filter((age) => age < RECENT_MS);
  const length = Math.max(AXIS_MS_MIN, 1.5 * (end - Math.min(...starts)), 1.1 * Math.max(...ages));
  const begin = end - length;
  const place = (ms) => ({ "--at": `${Math.min(99.5, (100 * (ms - begin)) / length).toFixed(2)}%` });
  const lane = (label, ...marks) => h("div.lane", h("span", label), h("div.track", marks));

  const problem = (row) => {
    const { one, all } = row;
    const [start, severity] = [startOf(row), worstOf(row)];
    const isOnAxis = start >= begin;
    const name = all.length > 1 ? count(all.length, one.Subject) : one.Name || (one.Subject === "node" ? count(one.CauseCount, "node") : one.Subject);
    return lane(
      [mark(severity), " ", name],
      h("i.bar", { class: `${severity}${isOnAxis ? "" : " earlier"}`, css: place(isOnAxis ? start : begin) }),
      row.changes
        .map((change) => Math.min(Date.parse(change.At), start))
        .filter((ms) => ms >= begin)
        .map((ms) => h("i.diamond", { css: place(ms) })),
    );
  };
  const marked = new Set(times);
  const others = changes
    .filter(isDeliberate)
    .map((one) => Date.parse(one.At))
    .filter((ms) => ms >= begin && !marked.has(ms));
  const history = `${to(dc, "now", ["changes"])}?since=${new Date(begin - (begin % 60000)).toISOString()}`;
  return h(
    "div.timeline",
    h(
      "div",
      { role: "img", "aria-label": "Timeline of the problems below and the changes before them" },
      rows.map(problem),
      lane(
        "",
        others.map((ms) => h("i.diamond", { class: "other", css: place(ms) })),
      ),
      h(
        "div.lane",
        { class: "axis" },
        h("span", h("i.diamond"), "changed before"),
        h(
          "div.track",
          ticks(begin, length).map(([ms, text]) => h("span", { css: place(ms) }, text)),
        ),
      ),
    ),
    h("a", { href: history }, "Other changes"),
  );
}

/** Return [time, label] for round times on the axis, away from its ends. */
function ticks(begin, length) {
  const step = 1000 * TICK_STEPS_S.find((seconds) => length / (seconds * 1000) <= TICKS_MAX);
  const found = [];
  for (let ms = Math.ceil((begin + length / 10) / step) * step; ms < begin + 0.88 * length; ms += step) {
    const time = clock(ms).slice(-8);
    found.push([ms, step < 60000 ? time : time.slice(0, 5)]);
  }
  return found;
}
