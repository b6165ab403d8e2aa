// A line-by-line diff of two texts.

import { h } from "./dom.js";

/** The algorithm is quadratic. A longer changed section is shown as wholly removed and added. */
const LINES_MAX = 1500;

/** Render the differences, with `around` lines of context. */
export function diff(before, after, around = 3) {
  const [old, now] = [before.split("\n"), after.split("\n")];
  let start = 0;
  while (start < old.length && start < now.length && old[start] === now[start]) start += 1;
  let end = 0;
  while (end < old.length - start && end < now.length - start && old.at(-1 - end) === now.at(-1 - end))
    end += 1;
  const middle = compare(old.slice(start, old.length - end), now.slice(start, now.length - end));
  const same = (lines) => lines.map((line) => h("span", `  ${line}`));
  return h(
    "div.diff",
    same(now.slice(Math.max(0, start - around), start)),
    around ? middle : middle.flat().filter((line) => line.tag !== "span"),
    same(now.slice(now.length - end).slice(0, around)),
  );
}

function compare(old, now) {
  const gone = (line) => h("del", `- ${line}`);
  const come = (line) => h("ins", `+ ${line}`);
  if (old.length > LINES_MAX || now.length > LINES_MAX) return [old.map(gone), now.map(come)];
  // longest[i][j] is the length of the longest common subsequence of old[i:] and now[j:].
  const longest = Array.from({ length: old.length + 1 }, () => new Uint16Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i -= 1) {
    for (let j = now.length - 1; j >= 0; j -= 1) {
      longest[i][j] =
        old[i] === now[j] ? longest[i + 1][j + 1] + 1 : Math.max(longest[i + 1][j], longest[i][j + 1]);
    }
  }
  const lines = [];
  for (let i = 0, j = 0; i < old.length || j < now.length;) {
    if (i < old.length && j < now.length && old[i] === now[j]) {
      lines.push(h("span", `  ${old[i]}`));
      i += 1;
      j += 1;
    } else if (j === now.length || (i < old.length && longest[i + 1][j] >= longest[i][j + 1])) {
      lines.push(gone(old[i]));
      i += 1;
    } else {
      lines.push(come(now[j]));
      j += 1;
    }
  }
  return lines;
}
