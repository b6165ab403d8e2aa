// Reduces a check's output to one line. This is a port of svcmesh/services/checks/output_summary.py, and
// both are tested against the same examples.

const SUMMARY_CHARS_MAX = 300;
const PART_CHARS = 150;
const DEPTH_MAX = 8;
const PARTS_MAX = 5;

const HEALTHY = /^(up|ok|pass|passing|passed|healthy|success|green)$/i;
const MESSAGE_FIELDS = ["error", "message", "description", "output", "reason", "exception", "detail"];
const PARTS = ["components", "checks", "results", "entries", "details"];
const MARKUP = /<(!doctype|html|head|\?xml).*/is;
const EXCEPTION = /(nested exception is )?(?<![\w.])([a-z]\w*\.)+(?!UnknownHost)\w*(Exception|Error): /g;
const TRUNCATED = new RegExp(`"(?:${MESSAGE_FIELDS.join("|")})"\\s*:\\s*"((?:[^"\\\\]|\\\\.)+)`, "gi");

/** Drop the HTTP request line, and reduce a JSON health response to its unhealthy components. */
export function summarizeOutput(output) {
  const text = output
    .trim()
    .replace(/^HTTP \w+ \S+: /, "")
    .replace(" Output: ", ": ");
  const begin = text.indexOf("{");
  const parts = begin < 0 ? [] : jsonParts(text.slice(begin));
  if (parts.length) {
    const summary = fit(parts, Math.max(SUMMARY_CHARS_MAX, PART_CHARS * Math.min(parts.length, PARTS_MAX)));
    return [shorten(clean(text.slice(0, begin)), PART_CHARS), summary].filter(Boolean).join(": ");
  }
  const whole = clean(text);
  if (whole.length <= SUMMARY_CHARS_MAX) return whole;
  return fit(text.replace(MARKUP, "").split(/\n|; /), SUMMARY_CHARS_MAX);
}

const clean = (text) =>
  text
    .replace(MARKUP, "")
    .replace(EXCEPTION, "")
    .replace(/\s+/g, " ")
    .replace(/^[: ]+|[: ]+$/g, "");

const shorten = (text, most) => (text.length <= most ? text : `${text.slice(0, most - 1)}…`);

/** Join the first distinct `parts` into `most` characters, by shortening the longest. */
function fit(parts, most) {
  const distinct = [...new Set(parts.map(clean).filter(Boolean))];
  const shown = distinct.slice(0, PARTS_MAX);
  const more = distinct.length > PARTS_MAX ? ` and ${distinct.length - PARTS_MAX} more` : "";
  let left = most - more.length - "; ".length * (shown.length - 1);
  const byLength = [...shown.keys()].sort((one, other) => shown[one].length - shown[other].length);
  for (const [done, place] of byLength.entries()) {
    shown[place] = shorten(shown[place], Math.floor(left / (shown.length - done)));
    left -= shown[place].length;
  }
  return shown.join("; ") + more;
}

function jsonParts(text) {
  try {
    return unhealthy(JSON.parse(text.slice(0, text.lastIndexOf("}") + 1)), "", DEPTH_MAX);
  } catch {
    return [...text.matchAll(TRUNCATED)].map(([, message]) => message.replaceAll('\\"', '"'));
  }
}

/** Return a field of arbitrary JSON, matched case-insensitively. */
const field = (part, name) =>
  part && typeof part === "object"
    ? Object.entries(part).find(([key]) => key.toLowerCase() === name)?.[1]
    : undefined;

const named = (parts) =>
  Array.isArray(parts) ? parts.map((one) => [field(one, "name") ?? "", one]) : Object.entries(parts ?? {});

/** Return "name: message" for each innermost unhealthy component. */
function unhealthy(part, name, depth) {
  if (!depth || HEALTHY.test(field(part, "status"))) return [];
  const inner = PARTS.flatMap((key) => named(field(part, key)))
    .flatMap(([key, found]) => [found].flat().map((one) => [key, one]))
    .filter(([, one]) => (field(one, "status") ?? null) !== null)
    .flatMap(([key, one]) => unhealthy(one, key, depth - 1));
  if (inner.length) return inner;
  const places = [part, field(part, "details"), field(part, "data")];
  const words = places.flatMap((place) => MESSAGE_FIELDS.map((key) => field(place, key)));
  const summary = words
    .map((one) => field(one, "message") ?? one)
    .find((one) => typeof one === "string" && one.trim());
  return summary || name ? [[name, summary ?? field(part, "status")].filter(Boolean).join(": ")] : [];
}
