// Time formatting. Relative times use the agent's clock, because the browser's may be wrong.

let aheadMs = 0;

/** Update the offset of the agent's clock from a response's `Date` header. */
export function syncClock(date) {
  const measured = Date.parse(date) - Date.now();
  // The header has a resolution of one second.
  if (Math.abs(measured - aheadMs) > 2000) aheadMs = measured;
}

export function now() {
  return Date.now() + aheadMs;
}

/** Each unit's length in seconds, and its name. */
const UNITS = [
  [86400, "d"],
  [3600, "h"],
  [60, "min"],
  [1, "s"],
];

/** Format milliseconds, rounded down. Below 10 of a unit, the next one follows: "1 min 29 s", "12 h". */
export function span(ms) {
  const seconds = Math.max(0, ms / 1000);
  const [[unit, name] = UNITS.at(-1), [nextUnit, nextName] = []] = UNITS.filter(([one]) => one <= seconds);
  const number = Math.floor(seconds / unit);
  const rest = number < 10 && Math.floor((seconds % unit) / nextUnit);
  return rest ? `${number} ${name} ${rest} ${nextName}` : `${number} ${name}`;
}

/** Format a timestamp string as "4 min ago" or "in 2 h". */
export function ago(instant) {
  const ms = now() - Date.parse(instant);
  if (Math.abs(ms) < 5000) return "just now";
  return ms > 0 ? `${span(ms)} ago` : `in ${span(-ms)}`;
}

/** Return a date formatter that is created on first use, because that takes up to 50 ms. */
function formatter(options) {
  let cached = null;
  return (at) => (cached ??= new Intl.DateTimeFormat(undefined, options)).format(at);
}

const whole = formatter({ dateStyle: "medium", timeStyle: "long" });
const day = formatter({ day: "numeric", month: "short" });
const time = (at) =>
  [at.getHours(), at.getMinutes(), at.getSeconds()].map((part) => String(part).padStart(2, "0")).join(":");

/** Format the full date and time in the browser's time zone. */
export function exact(instant) {
  return whole(new Date(instant));
}

/** Format the date, with the year unless it is the current one. */
export function date(instant) {
  const at = new Date(instant);
  const year = at.getFullYear();
  return year === new Date(now()).getFullYear() ? day(at) : `${day(at)} ${year}`;
}

/** Format the time of day, with the date unless it is today. */
export function clock(instant) {
  const at = new Date(instant);
  const isToday = at.toDateString() === new Date(now()).toDateString();
  return isToday ? time(at) : `${day(at)} ${time(at)}`;
}
