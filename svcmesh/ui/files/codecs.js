// Codecs between a record's values and the text of its inputs.
//
// `read(value)` returns the text, and `write(text)` the value. `write` must also accept unfinished text,
// because a draft is stored after every key. The optional `check(value, title)` throws before it is saved.

import { isEmpty } from "./fields.js";

/** A value from a here document ends in a line break, which an input cannot show. */
export const TEXT = { read: (value) => (value ?? "").replace(/[\r\n]+$/, ""), write: (text) => text.trim() };
/** For text in which leading and trailing spaces are valid. */
export const VERBATIM = { read: (value) => value ?? "", write: (text) => text };
export const CHECKBOX = { read: Boolean, write: (isChecked) => isChecked };
export const NUMBER = {
  read: (value) => value || "",
  write: Number,
  check(value, title) {
    if (!value || (Number.isSafeInteger(value) && value > 0)) return;
    throw new Error(`${title}: expected a whole number of 0 or more.`);
  },
};

/** A codec for a list in one input, separated by spaces or commas. `read` and `write` convert an item. */
export const words = (read = (one) => one, write = (word) => word) => ({
  read: (list) => (list ?? []).map(read).join(" "),
  write: (text) =>
    text
      .split(/[\s,]+/)
      .filter(Boolean)
      .map(write),
});

const isDuration = (text) => /^(0|((\d+(\.\d*)?|\.\d+)([nuµm]?s|[mhd]))+)$/.test(text);

/** A duration, which may have days, although the API has no unit for them. An empty one is omitted. */
export const DURATION = {
  ...TEXT,
  write(typed) {
    const text = typed.replaceAll(" ", "");
    if (!text) return null;
    return isDuration(text) ? text.replace(/([\d.]+)d/g, (_, days) => `${days * 24}h`) : typed;
  },
  check(value, title) {
    if (!value || isDuration(value)) return;
    throw new Error(`${title}: "${value}" is invalid. Expected a number and a unit, such as 30m, 2h or 1d.`);
  },
};

const UNIT_S = { ns: 1e-9, us: 1e-6, µs: 1e-6, ms: 1e-3, s: 1, m: 60, h: 3600 };

/** Return the length in seconds of a valid duration, as `DURATION` writes it. */
export const secondsOf = (duration) =>
  [...duration.matchAll(/([\d.]+)([^\d.]+)/g)].reduce(
    (sum, [, number, unit]) => sum + number * UNIT_S[unit],
    0,
  );

/** Return whether `value` survives being shown in an input and written back. An input has one line. */
export function roundTrips(codec, value) {
  const text = codec.read(value);
  return !/[\r\n]/.test(text) && (codec === TEXT || contentOf(codec.write(text)) === contentOf(value));
}

/** Encode a value without its empty fields, and without the IDs that follow from a template's name. */
const contentOf = (value) =>
  JSON.stringify(value, (name, each) => (isEmpty(each) || name === "TemplateID" ? undefined : each));
