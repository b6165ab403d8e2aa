// Reduces a check's output to one line, like svcmesh.services.checks.output_summary.py.

const HEALTHY = /^(up|ok|pass|passing|passed|healthy|success|green)$/i;
const MESSAGE_FIELDS = ["error", "message", "description", "output", "reason", "exception", "detail"];
const PARTS = ["components", "checks", "results", "entries", "details"];
const EXCEPTION = /(nested exception is )?(?<![\w.])([a-z]\w*\.)+(?!UnknownHost)\w*(Exception|Error): /g;
const TRUNCATED_MESSAGE = new RegExp(`"(?:${MESSAGE_FIELDS.join("|")})"\\s*:\\s*"((?:[^"\\\\]|\\\\.)+)`, "i");

/** Drop the HTTP request line, and reduce a JSON health response to its unhealthy components. */
export function summarizeOutput(output) {
  const text = output
    .trim()
    .replace(/^HTTP \w+ \S+: /, "")
    .replace(" Output: ", ": ")
    .replace(EXCEPTION, "");
  const begin = text.indexOf("{");
  if (begin < 0) return text;
  const summary = summarizeJson(text.slice(begin));
  const head = text.slice(0, begin).replace(/[:\s]+$/, "");
  return summary ? [head, summary].filter(Boolean).join(": ") : text;
}

function summarizeJson(text) {
  try {
    return [...new Set(unhealthy(JSON.parse(text), ""))].join("; ");
  } catch {
    return text.match(TRUNCATED_MESSAGE)?.[1] ?? ""; // The JSON is truncated.
  }
}

/** Return a field of arbitrary JSON, matched case-insensitively. */
const field = (part, name) =>
  part && typeof part === "object"
    ? Object.entries(part).find(([key]) => key.toLowerCase() === name)?.[1]
    : undefined;

/** Return "name: message" for each innermost unhealthy component. */
function unhealthy(part, name) {
  if (HEALTHY.test(field(part, "status"))) return [];
  const inner = PARTS.flatMap((key) => Object.entries(field(part, key) ?? {}))
    .flatMap(([key, found]) => [found].flat().map((one) => [field(one, "name") ?? key, one]))
    .filter(([, one]) => field(one, "status") !== undefined)
    .flatMap(([key, one]) => unhealthy(one, key));
  if (inner.length) return inner;
  const places = [part, field(part, "details"), field(part, "data")];
  const words = places.flatMap((place) => MESSAGE_FIELDS.map((key) => field(place, key)));
  const summary = words
    .map((one) => field(one, "message") ?? one)
    .find((one) => one && typeof one === "string");
  return summary || name ? [[name, summary ?? field(part, "status")].filter(Boolean).join(": ")] : [];
}
