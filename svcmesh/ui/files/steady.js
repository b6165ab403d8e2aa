// Keeps the problem list stable. A subject that the agent no longer lists stays below the others for a
// minute, and nothing moves while the pointer is over the list, so that clicks hit their target.
//
// A problem also leaves the list if its service is removed, or if clients give up, so it is never "resolved".

const OVER_MS = 60000;
/** A longer gap between renders means that the user left the page. */
const AWAY_MS = 15000;

/** Return what stays the same while a problem lasts, unlike its text. Several problems can share it. */
export const identityOf = ({ Subject: subject, Name: name }) => `${subject}/${name}`.toLowerCase();

/** What a problem loses once the agent no longer lists it, because only its former text is still true. */
const WITHOUT_DETAILS = {
  ...{ Causes: [], CauseCount: 0, Services: [], Advice: "", About: {}, Changes: 0 },
  ...{ Clients: [], ClientCount: 0, Before: [], BeforeCount: 0 },
};

/** Create the state for one list. Its elements must set `css: height(key)`. */
export function steady() {
  let last = { scope: "", at: 0, shown: [] };
  /** Frozen element heights by key, while the pointer is over the list. */
  let held = null;
  let redraw = () => {};

  function merged(given) {
    const now = Date.now();
    const alike = Map.groupBy(given, identityOf);
    const keyOf = (one) => `${identityOf(one)}/${alike.get(identityOf(one)).indexOf(one)}`;
    const wanted = new Map(given.map((one) => [keyOf(one), { ...one, key: keyOf(one) }]));
    const kept = last.shown
      .filter((one) => wanted.has(one.key) || !alike.has(identityOf(one)))
      .map(
        (one) =>
          wanted.get(one.key) ?? { ...one, ...WITHOUT_DETAILS, isOver: true, overAt: one.overAt ?? now },
      )
      .filter((one) => !one.isOver || held || now - one.overAt < OVER_MS);
    const isKnown = new Set(kept.map((one) => one.key));
    if (held) return [...kept, ...[...wanted.values()].filter((one) => !isKnown.has(one.key))];
    if (!wanted.size) return [];
    const former = kept.filter((one) => one.isOver).map((one) => ({ ...one, Repeats: false, Under: null }));
    return [...wanted.values(), ...former];
  }

  return {
    /**
     * Return the problems to show. `scope` identifies the list. `isAll` says whether `given` is
     * complete; if it is not, a missing problem may still exist.
     */
    problems(given, scope, draw, isAll) {
      redraw = draw;
      // Start afresh when the user returns to the page.
      if (scope !== last.scope || Date.now() - last.at > AWAY_MS || !isAll) last.shown = [];
      if (!document.querySelector(".problems:hover")) held = null;
      last = { scope, at: Date.now(), shown: merged(given) };
      return last.shown;
    },
    begin({ currentTarget: list, pointerType }) {
      if (pointerType !== "mouse") return; // Touch input has no hover state.
      held = new Map([["first", document.querySelector(".first").offsetHeight]]);
      for (const one of list.children) held.set(one.key, one.offsetHeight);
      redraw();
    },
    end() {
      held = null;
      redraw();
    },
    height(key) {
      const height = held?.get(key);
      return height ? { height: `${height}px`, overflow: "hidden" } : { height: "", overflow: "" };
    },
  };
}
