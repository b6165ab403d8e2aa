"""The RPCs that carry store commands, queries and session renewals to a server.

`endpoint.py` handles them, with the permissions that each command or query declares.
"""

from typing import Any

from msgspec import Struct

from svcmesh.acl.rpc_methods import SelfAuthorizingRpc
from svcmesh.store.results import ConsistencyMode
from svcmesh.store.state.records import PackedSession


class ApplyWrites(SelfAuthorizingRpc[list[Any]], frozen=True):
    """A batch of commands for the leader. The response has one result for each (`batches.py`)."""

    METHOD = "store.writes"
    IS_WRITE = True

    writes: list[bytes]
    """The commands, encoded separately so that a malformed one does not fail the rest."""
    hops: int


class QueryResponse(Struct, frozen=True, array_like=True):
    index: int
    value: Any
    """The query's result. It can be large, so it is not validated."""
    has_leader: bool
    last_contact_ms: int


class RunQuery(SelfAuthorizingRpc[QueryResponse], frozen=True):
    """A query for a server. With `index`, it blocks up to `wait_s` for a later change."""

    METHOD = "store.query"

    kind: str
    arguments: object
    """The `Query` of that kind. It arrives as an array of its fields."""
    mode: ConsistencyMode
    index: int
    wait_s: float
    hops: int

    @property
    def is_read(self) -> bool:
        return True


class RenewSession(SelfAuthorizingRpc[PackedSession | None], frozen=True):
    """Resets a session's TTL on the leader. The response is the session, if it exists."""

    METHOD = "session.renew"
    IS_WRITE = True

    session_id: str
    hops: int
