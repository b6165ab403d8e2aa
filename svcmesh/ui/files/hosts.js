// Keeps a copy of a datacenter's hosts, by polling the agent for those that changed.
//
// This is not a blocking query, because a browser has only six connections for all tabs.

import { ApiError, get } from "./api.js";
import { byText } from "./list.js";
import { CHARS_PER_MS, pause, untilVisible } from "./live.js";
import { statusOfChecks } from "./verdicts.js";

const POLL_MS = 800;
/** The pause after an error, and between requests to a datacenter that always sends all of its nodes. */
const SLOW_POLL_MS = 3000;

let latest = { hosts: null, error: null };

/**
 * Return `{hosts, error}`. `hosts` are the rows of `/v1/agent/map` by name, or null before the first response.
 * A row is the same object until its host changes. After an error, the rows are the last known ones.
 */
export const knownHosts = () => latest;

/** Update `knownHosts` and redraw the page whenever a host changes, until the user leaves the page. */
export async function followHosts({ params, visit, redraw }) {
  const mine = (latest = { hosts: null, error: null });
  let cursor = "";
  while (!visit.aborted) {
    if (document.hidden) await untilVisible(visit);
    const before = { ...mine };
    let pauseMs = SLOW_POLL_MS;
    try {
      const { value, chars } = await fetchChanges(params, cursor, visit);
      Object.assign(mine, { hosts: merged(value.Full ? null : mine.hosts, value.Hosts), error: null });
      cursor = value.Cursor;
      pauseMs = (cursor ? POLL_MS : SLOW_POLL_MS) + chars / CHARS_PER_MS;
    } catch (error) {
      if (visit.aborted) return;
      if (!(error instanceof ApiError)) throw error;
      // A token that is no longer accepted must not keep showing what it could read.
      if (error.status === 403) [mine.hosts, cursor] = [null, ""];
      mine.error = error;
    }
    if (!visit.aborted && (mine.hosts !== before.hosts || mine.error !== before.error)) redraw();
    await pause(pauseMs);
  }
}

async function fetchChanges(params, since, signal) {
  try {
    return await get("/v1/agent/map", { ...params, since }, signal);
  } catch (error) {
    if (error.status !== 404) throw error;
    // A datacenter that runs Consul has only its catalog to offer.
    const { value, chars } = await get("/v1/internal/ui/nodes", params, signal);
    return { value: { Full: true, Cursor: "", Hosts: value.map(fromCatalog) }, chars };
  }
}

const STATE_OF_HEALTH = { passing: "alive", critical: "failing" };

/** Convert a catalog node with its checks to a host. */
function fromCatalog({ Node: name, Address, Meta, Locality, Checks: checks, Services: services }) {
  const [health, reason] = statusOfChecks(
    checks.filter((one) => !one.CheckID.startsWith("_service_maintenance")),
  );
  const state = checks.length ? (STATE_OF_HEALTH[health] ?? health) : "unknown";
  const role = services.some((one) => one.Service === "consul") ? "server" : "";
  return { Name: name, State: state, Reason: reason, Role: role, Address, Meta, ...Locality };
}

/** Return the sorted `hosts` with `changes` applied. It is the same array if there are none. */
function merged(hosts, changes) {
  if (hosts && !changes.length) return hosts;
  const pending = new Map(changes.map((one) => [one.Name, one]));
  const updated = (hosts ?? []).map((one) => {
    const change = pending.get(one.Name);
    if (change) pending.delete(one.Name);
    return change ?? one;
  });
  // The remaining changes are new hosts.
  const all = updated.concat([...pending.values()]).filter((one) => !one.Removed);
  return pending.size ? all.sort((one, other) => byText(one.Name, other.Name)) : all;
}
