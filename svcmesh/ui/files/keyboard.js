// Keyboard shortcuts: `/` searches, the arrow keys move through lists, and Escape goes back.

import { move } from "./router.js";

/** The path of a page with unsubmitted input. Escape does not navigate away from it. */
let writtenAt = "";

/** Install the keyboard handlers. `find()` opens the search dialog. */
export function follow(find) {
  document.addEventListener("keydown", (event) => onKey(event, find));
  document.addEventListener("input", onWrite);
  document.addEventListener("submit", onWrite);
}

function onWrite({ type, target }) {
  if (target.closest("main form")) writtenAt = type === "input" ? location.pathname : "";
}

function onKey(event, find) {
  if (event.defaultPrevented || event.metaKey || event.ctrlKey || event.altKey) return;
  const { key, target } = event;
  const isFilter = target.matches("[type=search]");
  const isTyping = !isFilter && target.matches("input, textarea, select");
  const dialog = document.querySelector("dialog[open]");
  if (key === "ArrowDown" || key === "ArrowUp") {
    if (isTyping) return;
    const next = neighbor(dialog ?? document.getElementById("main"), key === "ArrowDown" ? 1 : -1);
    if (!next) return;
    event.preventDefault();
    next.focus();
  } else if (key === "Enter" && event.repeat && target.matches("button")) {
    event.preventDefault(); // A held key must not confirm the dialog that it just opened.
  } else if (dialog) {
    return;
  } else if (key === "Escape" && target.closest("details.dc[open]")) {
    const menu = target.closest("details");
    menu.open = false;
    menu.firstElementChild.focus();
  } else if (key === "/" && !isTyping && !isFilter) {
    event.preventDefault();
    find();
  } else if (key === "Escape" && (isTyping || isFilter)) {
    // Leave the field, but let the browser clear a nonempty filter first.
    if (isTyping || !target.value) document.getElementById("main").focus();
  } else if (key === "Escape" && writtenAt !== location.pathname) {
    const up = document.querySelector("a.up");
    if (up) move(up.href);
  }
}

/** Return the next or previous target of the arrow keys: a link in a list, or the filter field. */
function neighbor(around, step) {
  const stops = [...around.querySelectorAll("[type=search], .rows a, .problems a, .changes a")];
  const place = stops.indexOf(document.activeElement);
  return stops[(place < 0 ? stops.findIndex((one) => one.href) - 1 : place) + step];
}
