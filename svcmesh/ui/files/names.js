// Escapes names for URLs. Names can contain bytes that are not UTF-8. Each such byte is represented as
// a lone surrogate, as the API returns it with the `exact` parameter.

const RAW = 0xdc00;

/** Return whether a name has non-UTF-8 bytes. With the `u` flag, complete surrogate pairs do not match. */
export const isRaw = (name) => /[\uDC80-\uDCFF]/u.test(name);

/** Percent-encode a name, including its non-UTF-8 bytes. */
export function encode(name) {
  const parts = String(name).split(/([\uDC80-\uDCFF])/u);
  return parts
    .map((part, place) => (place % 2 ? hex(part.charCodeAt(0) - RAW) : encodeURIComponent(part)))
    .join("");
}

const hex = (byte) => `%${byte.toString(16).toUpperCase()}`;

/** Decode a percent-encoded name. This is the inverse of `encode`. */
export function decode(text) {
  return text.replace(/(?:%[0-9A-F]{2})+/gi, (run) => {
    let name = "";
    for (let at = 0; at < run.length;) {
      const [letter, length] = characterAt(run, at);
      name += letter;
      at += length;
    }
    return name;
  });
}

/** Return the character that starts at `at`, and the length of its escaped form. */
function characterAt(run, at) {
  for (const length of [3, 6, 9, 12]) {
    try {
      return [decodeURIComponent(run.slice(at, at + length)), length];
    } catch {
      // Try a longer UTF-8 sequence.
    }
  }
  return [String.fromCharCode(RAW + Number.parseInt(run.slice(at + 1, at + 3), 16)), 3];
}
