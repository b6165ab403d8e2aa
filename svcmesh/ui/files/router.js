// Maps URLs to pages, using the same scheme as Consul's UI: /ui/DATACENTER/PAGE/ITEM.
//
// View state such as the filter and sort order is in the query string, so any view can be linked.

import { decode, encode } from "./names.js";

const ROOT = "/ui/";

/** Return the current route, `{dc, screen, rest, query}`. `rest` has the remaining segments, escaped. */
export function place() {
  const [dc = "", screen = "now", ...rest] = location.pathname.slice(ROOT.length).split("/");
  const query = Object.fromEntries(new URLSearchParams(location.search));
  return { dc: decode(dc), screen: screen || "now", rest, query };
}

/** Return the URL of a page. */
export function to(dc, screen, things = []) {
  return ROOT + [dc, screen, ...things].map(encode).join("/");
}

/** Add the datacenter to a URL built before it was known, which a reload would misinterpret. */
export function complete(dc) {
  const rest = location.pathname.slice(ROOT.length);
  if (rest.startsWith("/")) {
    history.replaceState(history.state, "", ROOT + encode(dc) + rest + location.search);
  }
}

let go = () => {};

/** Call `onMove` now and after every navigation. */
export function follow(onMove) {
  go = () => {
    // A dialog belongs to its page, and would otherwise act on what the user no longer sees.
    for (const dialog of document.querySelectorAll("dialog[open]")) dialog.close();
    onMove();
  };
  addEventListener("popstate", () => go());
  document.addEventListener("click", (event) => {
    const link = event.target.closest?.("a[href]");
    const isPlain =
      event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
    if (!link || !isPlain || link.target || link.origin !== location.origin) return;
    if (!link.pathname.startsWith(ROOT) || (link.hash && link.pathname === location.pathname)) return;
    event.preventDefault();
    move(link.href);
  });
  go();
}

/** Navigate to a URL. */
export function move(address) {
  history.replaceState({ scrolled: scrollY }, "");
  history.pushState(null, "", address);
  go();
}

/** Navigate to a URL in place of the current one. */
export function redirect(address) {
  history.replaceState(null, "", address);
  go();
}

/** Update the query string without adding a browser history entry. */
export function show(changes) {
  const query = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(changes)) {
    if (value) query.set(name, value);
    else query.delete(name);
  }
  history.replaceState(history.state, "", location.pathname + (query.size ? `?${query}` : ""));
}
