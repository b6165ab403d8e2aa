// Polls data that a page can do without, so that a slow or failing request does not delay the page.

import { get, token } from "./api.js";

const REFRESH_MS = 5000;
/** Large responses are expensive for the agent, so pause an extra five seconds per megabyte. */
const CHARS_PER_MS = 200;

/**
 * Return a function `(context, params)` for a page's view. It returns the latest response of `path` as
 * `{found, error}`, which are both undefined at first, and redraws the page when the next one arrives.
 */
export function poller(path) {
  let latest = {};
  return ({ params, redraw, visit }, more) => {
    const key = JSON.stringify([params, more, token.get()]);
    // The response from an earlier visit to the page may be hours old.
    if (latest.key !== key || latest.visit !== visit) latest = { key, visit };
    const mine = latest;
    if (mine.isWaiting) return mine;
    mine.isWaiting = true;
    const isShown = () => latest === mine && !visit.aborted;
    // Drawing the page starts the next request, so polling pauses while the tab is hidden.
    const later = () => {
      mine.isWaiting = false;
      if (isShown() && !document.hidden) redraw();
    };
    get(path, { ...params, ...more }, visit)
      .then(
        ({ value, chars }) => Object.assign(mine, { found: value, error: null, chars }),
        (error) => Object.assign(mine, { found: null, error, chars: 0 }),
      )
      .then(() => {
        setTimeout(later, REFRESH_MS + mine.chars / CHARS_PER_MS);
        if (isShown()) redraw();
      });
    return mine;
  };
}
