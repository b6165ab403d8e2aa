"""A state machine with helpers for ACL commands."""

from typing import Any

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.records import Record, encode_record
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclDelete, AclSet, AnyCommand
from svcmesh.store.state.machine import StoreState

NOW_MS = 1_000_000


class World:
    """A state machine with helpers for ACL commands."""

    def __init__(self) -> None:
        self.store = StoreState()
        self.part = self.store.part(AclComponent)
        self.part.configure("dc1", AccessLevel.DENY)

    def run(self, command: AnyCommand) -> Any:
        entry = encode_command(command, wall_ms=NOW_MS)
        return self.store.apply(self.store.index + 1, entry)

    def put(self, record: Record, *, seen: int = 0) -> Any:
        return self.run(AclSet(encode_record(record), seen))

    def drop(self, kind: str, *ids: str) -> Any:
        return self.run(AclDelete(kind, ids))

    def may(
        self, secret: str, resource: Resource, access: AccessLevel, name: str = ""
    ) -> bool | None:
        authorizer = self.part.authorizer_for(secret, wall_ms=NOW_MS)
        return None if authorizer is None else authorizer.allows(resource, access, name)
