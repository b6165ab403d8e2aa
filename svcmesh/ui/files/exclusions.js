// Fetches a service's routing policies, with the agent's verdict on each instance.

import { get, path } from "./api.js";

/** The verdicts of at most this many policies are fetched, each with one request. */
const POLICIES_MAX = 20;

/** Stands for policies that are not available. It is a constant, because rows are memoized. */
export const NO_POLICIES = [];

const orNothing = (fallback) => (error) => {
  // Only a denial, or a datacenter without routing policies, means that there is nothing to show.
  if (![403, 404].includes(error.status)) throw error;
  return { value: fallback };
};

/**
 * Return a page's source for the policies of `service`, its own first. Each has `verdicts`, a map from
 * "NODE/ID" to the instance's `Target`, or the `Reason` why the policy leaves the instance out. The value is
 * null if the policies are not available.
 */
export const policiesOf = ({ params }, service) => ({
  or: null,
  async load(signal) {
    const asked = { ...params, status: true };
    const { value: all } = await get("/v1/routing", { ...asked, service }, signal).catch(orNothing([]));
    all.sort((one, other) => one.Name.includes(".") - other.Name.includes("."));
    const withVerdicts = async (policy, place) => {
      if (place >= POLICIES_MAX) return { ...policy, verdicts: new Map() };
      const request = get(path`/v1/routing/${policy.Name}`, { ...asked, instances: true }, signal);
      const { value } = await request.catch(orNothing(policy));
      const local = (value.Instances ?? []).filter((one) => !one.Datacenter);
      return { ...value, verdicts: new Map(local.map((one) => [`${one.Node}/${one.ServiceID}`, one])) };
    };
    return Promise.all(all.map(withVerdicts));
  },
});

/** Describe the policies for an instance's own DNS names that leave it out. Empty if none does. */
export function exclusionsOf(policies, node, id, tags) {
  const texts = policies.flatMap(({ Name: name, verdicts }) => {
    const tag = name.slice(0, Math.max(0, name.lastIndexOf(".")));
    const reason = verdicts.get(`${node}/${id}`)?.Reason;
    if (!reason || (tag && !tags.some((one) => one.toLowerCase() === tag))) return [];
    return `Excluded by policy${tag && ` ${name}`}: ${reason}`;
  });
  return texts.join(". ");
}
