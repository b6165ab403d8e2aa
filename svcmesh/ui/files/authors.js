// Labels for the token that made a change, and for the node that holds a lock.

import { get, inquire, path } from "./api.js";
import { isTemporary } from "./live.js";
import { displayName } from "./login.js";
import { at } from "./parts.js";

const ANONYMOUS = "00000000-0000-0000-0000-000000000002";
/** After this long, the names are read again, because they or the permission to read them can change. */
const FRESH_MS = 60000;
/** The delay before a failed request is repeated. */
const RETRY_MS = 5000;
/** Each datacenter's token names by accessor ID, and when they are to be read again. */
const known = new Map();

async function load({ params, redraw }, mine) {
  mine.dueAt = performance.now() + FRESH_MS;
  try {
    // Check the permission first, because a denied request would be recorded against the token.
    const permission = { Resource: "acl", Access: "read" };
    const [answer] = await inquire("/v1/internal/acl/authorize", {}, [permission]);
    const tokens = answer.Allow ? (await get("/v1/acl/tokens", params)).value : [];
    mine.names = new Map(tokens.map((one) => [one.AccessorID, displayName(one)]));
  } catch (error) {
    if (error.status === 403) mine.names = new Map();
    else if (isTemporary(error)) mine.dueAt = performance.now() + RETRY_MS;
  }
  redraw();
}

/** Return a label such as "by CI deploys", or null if the token is unknown. */
export function author(context, accessor) {
  if (!accessor) return null;
  if (accessor === ANONYMOUS) return "without a token";
  if (!known.has(context.dc)) known.set(context.dc, { names: new Map(), dueAt: 0 });
  const mine = known.get(context.dc);
  if (performance.now() >= mine.dueAt) load(context, mine);
  return `by ${mine.names.get(accessor) || `token ${accessor.slice(0, 8)}`}`;
}

/** Render `ChangedAt` and `ChangedBy` as "18:22:01, by CI deploys", or null if the time is unknown. */
export function changed(context, { ChangedAt: instant, ChangedBy: accessor }) {
  if (!instant) return null;
  const who = author(context, accessor);
  return [at(instant), who && `, ${who}`];
}

/** " by NODE" for each session ID; empty while loading, or if the session is not readable. */
const holders = new Map();

/** Return a label such as "locked by n2" for a key locked by session `id`. */
export function locked({ params, isReadOnly, redraw }, id) {
  if (!holders.has(id)) {
    holders.set(id, "");
    const load = ({ value: [session] }) => {
      holders.set(id, session ? ` by ${session.Node}` : "");
      redraw();
    };
    const retry = (error) => isTemporary(error) && setTimeout(() => holders.delete(id), RETRY_MS);
    get(path`/v1/session/info/${id}`, { ...params, stale: isReadOnly }).then(load, retry);
  }
  return `locked${holders.get(id)}`;
}
