"""Queries the servers for changes to keys and intentions, and filters them by the caller's ACLs."""

from collections.abc import Callable, Hashable, Iterable
from typing import TYPE_CHECKING, Final

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.store.results import ConsistencyMode, ReadResult
from svcmesh.store.state.intention_edits import IntentionEdit
from svcmesh.store.state.key_edits import KeyEdit
from svcmesh.store.state.reads import IntentionEdits, KvEdits, Query, may_read_intention

if TYPE_CHECKING:
    from svcmesh.store.store import ConsistentStore

_RESOURCES: Final = (Resource.NODE, Resource.SERVICE, Resource.KEY, Resource.INTENTION)


class StoreEdits:
    """One caller's view of the store's change history. Any server can respond, without a leader.

    The methods raise `NoLeaderError` if no server is reachable, and `StoreError` if the servers are
    too old or reject the query.
    """

    def __init__(
        self,
        store: ConsistentStore,
        authorizer: Authorizer,
        *,
        needs_key_list: Callable[[], bool],
    ) -> None:
        """Create the view. `needs_key_list` returns the setting `acl.enable_key_list_policy`."""
        self._store, self._authorizer = store, authorizer
        self._needs_key_list = needs_key_list

    @property
    def visibility(self) -> Hashable:
        """A cache key that is equal only for callers that can read the same changes."""
        # A server that is not known yet may turn out to have the list policy.
        if self._needs_key_list() or not self._store.known_servers():
            return self._authorizer  # `readable` does not tell list from read access
        return self._authorizer.readable_together(_RESOURCES)

    async def keys(self, since_utc: float, until_utc: float, terms: Iterable[str]) -> list[KeyEdit]:
        """Return the readable KV changes in the period whose key matches one of `terms`.

        A term is lowercase, and matches a whole key or one of its path segments.
        """
        period = int(since_utc * 1000), int(until_utc * 1000)
        result = await self._query(KvEdits(*period, "\n".join(terms)))
        access = AccessLevel.LIST if self._needs_key_list() else AccessLevel.READ
        return await collect(
            (KeyEdit(*row) for row in result.value),
            lambda edit: self._authorizer.allows(Resource.KEY, access, edit.key),
        )

    async def intentions(self, since_utc: float) -> tuple[list[IntentionEdit], int]:
        """Return the changes to intentions, oldest first, and the index for a blocking query."""
        result = await self._query(IntentionEdits(int(since_utc * 1000)))
        found = await collect(
            (IntentionEdit(*row) for row in result.value),
            lambda edit: may_read_intention(self._authorizer, edit.source, edit.destination),
        )
        return found, result.index

    async def _query[Result](self, query: Query[Result]) -> ReadResult[Result]:
        return await self._store.service.query(query, mode=ConsistencyMode.STALE)
