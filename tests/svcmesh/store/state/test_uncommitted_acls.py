"""The ACL state that results from applying a server's whole log."""

import pytest

from svcmesh.acl.records import Token, encode_record
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import (
    AclDelete,
    AclSet,
    AnyCommand,
    KvSet,
    RestoreAbove,
    RestoreEnd,
)
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.uncommitted_acls import access_ahead


def entry(index: int, command: AnyCommand) -> tuple[int, bytes]:
    return index, encode_command(command, wall_ms=1)


def create_token(index: int, name: str) -> tuple[int, bytes]:
    return entry(index, AclSet(encode_record(Token(name, name)), 0))


def test_token_revoked_in_the_unapplied_log_is_invalid() -> None:
    store = StoreState()
    for index, command in (create_token(1, "kept"), create_token(2, "revoked")):
        store.apply(index, command)
    part = store.part(AclComponent)
    ahead = access_ahead(
        part,
        [
            entry(3, KvSet("access.key", b"value", 0)),
            entry(4, AclDelete("token", ["revoked"])),
            # Not applied, because this token already exists.
            create_token(5, "kept"),
            create_token(6, "new"),
        ],
    )
    assert ahead is not None
    found = [ahead.token(name, wall_ms=0) is not None for name in ("kept", "revoked", "new")]
    assert found == [True, False, True]
    assert part.token("revoked", wall_ms=0) is not None


@pytest.mark.parametrize("kind", [RestoreEnd, RestoreAbove])
def test_acl_state_is_unknown_after_a_restore_in_the_log(kind: type) -> None:
    end = entry(1, kind("id"))
    assert access_ahead(StoreState().part(AclComponent), [end]) is None
