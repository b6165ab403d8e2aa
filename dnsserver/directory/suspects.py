"""Omits the instances on suspected nodes, which have probably failed, from a service's records.

This is the last step of a lookup. The directory decides which nodes are suspected.
"""

from collections.abc import Collection

from dnsserver.directory.pool import ServicePool


def may_omit(suspected_count: int, chosen_count: int) -> bool:
    """Return True if the suspected instances are at most half of the chosen ones.

    If more are suspected, the fault may be in this agent, and omitting them could overload the
    remaining instances.
    """
    return 2 * suspected_count <= chosen_count


def without_nodes(pool: ServicePool, names: Collection[str]) -> ServicePool:
    """Return `pool` without the instances on the named nodes.

    Return `pool` unchanged if that would remove too many instances (see `may_omit`).
    """
    keys = pool.keys_on(names)
    return pool.without(keys) if keys and may_omit(len(keys), len(pool)) else pool


def without_reported(pool: ServicePool) -> ServicePool:
    """Return a pool from another server without the instances on the nodes that it suspects."""
    return without_nodes(pool, pool.suspects) if pool.suspects else pool
