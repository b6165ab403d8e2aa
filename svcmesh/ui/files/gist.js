// What a check's output says in a line, as svcmesh/diagnostics/output_summary.py makes it for problems.

const WELL = /^(up|ok|pass|passing|passed|healthy|success|green)$/i;
const SAYS = ["error", "message", "description", "output", "reason", "exception", "detail"];
const PARTS = ["components", "checks", "results", "entries", "details"];
const CUT = new RegExp(`"(?:${SAYS.join("|")})"\\s*:\\s*"((?:[^"\\\\]|\\\\.)+)`, "i");

/** Less what was asked, and of the JSON of a health endpoint only what is not well. */
export function gist(output) {
  const text = output
    .trim()
    .replace(/^HTTP \w+ \S+: /, "")
    .replace(" Output: ", ": ");
  const begin = text.indexOf("{");
  if (begin < 0) return text;
  const said = saidIn(text.slice(begin));
  const head = text.slice(0, begin).replace(/[:\s]+$/, "");
  return said ? [head, said].filter(Boolean).join(": ") : text;
}

function saidIn(text) {
  try {
    return [...new Set(ill(JSON.parse(text), ""))].join("; ");
  } catch {
    return text.match(CUT)?.[1] ?? ""; // the end is missing
  }
}

/** A field of somebody's JSON, in any letter case. */
const field = (part, name) =>
  part && typeof part === "object"
    ? Object.entries(part).find(([key]) => key.toLowerCase() === name)?.[1]
    : undefined;

/** The innermost parts that are not well, with their names. */
function ill(part, name) {
  if (WELL.test(field(part, "status"))) return [];
  const inner = PARTS.flatMap((key) => Object.entries(field(part, key) ?? {}))
    .flatMap(([key, found]) => [found].flat().map((one) => [field(one, "name") ?? key, one]))
    .filter(([, one]) => field(one, "status") !== undefined)
    .flatMap(([key, one]) => ill(one, key));
  if (inner.length) return inner;
  const places = [part, field(part, "details"), field(part, "data")];
  const words = places.flatMap((place) => SAYS.map((key) => field(place, key)));
  const said = words.map((one) => field(one, "message") ?? one).find((one) => one && typeof one === "string");
  return said || name ? [[name, said ?? field(part, "status")].filter(Boolean).join(": ")] : [];
}
