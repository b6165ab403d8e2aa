"""Omits the instances on suspected nodes, which have probably failed, from a service's records.

This is the last step of a lookup. The directory decides which nodes are suspected.
"""

from collections.abc import Collection
from typing import Protocol, runtime_checkable

from dnsserver.pool import ServicePool


@runtime_checkable
class SuspectingDirectory(Protocol):
    """Optional `Directory` members. They apply only to `.service` names without a datacenter."""

    @property
    def suspects(self) -> Collection[str]:
        """A live view of the suspected nodes. `without_suspects` is not called if it is empty."""

    def without_suspects(self, pool: ServicePool) -> ServicePool:
        """Return the instances of `pool` to respond with.

        The stamp of `pool` must expire when the result changes.
        """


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
