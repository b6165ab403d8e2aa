// Unsaved form input. Drafts survive navigation and reloads, and are discarded with the tab.

const known = new Map();

/** Return the draft stored under `place`, or an empty draft. */
export function draftAt(place) {
  if (!known.has(place)) known.set(place, JSON.parse(sessionStorage.getItem(`draft:${place}`) ?? "{}"));
  return known.get(place);
}

/** Store a draft, or delete it if `draft` is null. */
export function saveDraft(place, draft) {
  known.set(place, draft ?? {});
  try {
    if (draft) sessionStorage.setItem(`draft:${place}`, JSON.stringify(draft));
    else sessionStorage.removeItem(`draft:${place}`);
  } catch {
    // The draft exceeds the storage quota, so the browser will ask before leaving the page.
    sessionStorage.removeItem(`draft:${place}`);
    tooLarge.add(place);
    return;
  }
  tooLarge.delete(place);
}

const tooLarge = new Set();

addEventListener("beforeunload", (event) => {
  if (tooLarge.size) event.preventDefault();
});
