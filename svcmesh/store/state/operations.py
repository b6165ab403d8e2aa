"""The operations and results of a KV transaction. `transactions.py` runs them."""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
)
from svcmesh.lib.loop.steps import Steps, filter_in_steps
from svcmesh.store.state.records import Row

_WRITES: Final = frozenset({"set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree"})


class KvOperation(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """One operation of a transaction, with the fields and verbs of Consul's `/v1/txn`.

    No field has a default, because the state machine must reject an operation that lacks one.
    """

    verb: str
    key: str
    value: bytes
    flags: int
    index: int
    """The modify index that `cas`, `delete-cas` and `check-index` expect."""
    session: str

    @property
    def is_write(self) -> bool:
        return self.verb in _WRITES

    def needs(self) -> RequiredAccess | None:
        """Return the required permission, or None for `get-tree`, whose results are filtered."""
        if self.verb == "get-tree":
            return None
        if self.verb == "delete-tree":
            return RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, self.key)
        # A check reveals the key's state, so it requires read access.
        access = AccessLevel.WRITE if self.is_write else AccessLevel.READ
        return RequiredAccess(Resource.KEY, access, self.key)


OperationResult = tuple[Row, bool]
"""An entry that an operation returns, and whether the client gets its value."""
Problems = list[tuple[int, str]]
"""The position of each failed operation, and its error message."""
TransactionResult = tuple[Sequence[OperationResult], Problems]


def operations_need(operations: Iterable[KvOperation]) -> Iterable[RequiredAccess]:
    return filter(None, map(KvOperation.needs, operations))


def filter_transaction(
    result: TransactionResult, authorizer: Authorizer
) -> Steps[TransactionResult]:
    """Return a transaction's result without the entries that the token may not read."""
    if authorizer.reads_all(Resource.KEY):
        return result
    results, problems = result
    readable = yield from filter_in_steps(
        results, lambda each: authorizer.allows(Resource.KEY, AccessLevel.READ, each[0][0])
    )
    return readable, problems
