import pytest
from msgspec.structs import replace

from svcmesh.acl.join_tokens import JoinRole, JoinTokenRecord
from svcmesh.store.state import encode_command, join_token_component
from svcmesh.store.state.cluster_version import JOIN_TOKENS_KEY
from svcmesh.store.state.commands import AnyCommand, JoinTokenCreate, JoinTokenDelete
from svcmesh.store.state.join_token_component import JoinTokenComponent
from svcmesh.store.state.machine import StoreState

RECORD = JoinTokenRecord("a", JoinRole.CLIENT, b"hash", "pin")


def apply(state: StoreState, command: AnyCommand) -> tuple[str, object]:
    return tuple(state.apply(state.index + 1, encode_command(command, wall_ms=1)))


def state_with(ids: str) -> StoreState:
    state = StoreState()
    for id_ in ids:
        apply(state, JoinTokenCreate(replace(RECORD, id=id_)))
    return state


def ids_in(state: StoreState) -> str:
    return "".join(record.id for record in state.part(JoinTokenComponent).all())


@pytest.mark.parametrize("saved", ["bc", ""])
def test_restoring_a_snapshot_drops_the_tokens_that_it_lacks(saved: str) -> None:
    follower = state_with("ab")
    follower.restore(follower.load(state_with(saved).freeze()))
    assert ids_in(follower) == saved


def test_token_with_a_used_id_does_not_replace_the_first() -> None:
    state = state_with("a")
    assert apply(state, JoinTokenCreate(replace(RECORD, role=JoinRole.SERVER))) == ("ok", 0)
    assert state.part(JoinTokenComponent).all() == [RECORD]


def test_token_beyond_the_limit_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(join_token_component, "TOKENS_MAX", 2)
    state = state_with("ab")
    assert "revoke some" in str(apply(state, JoinTokenCreate(replace(RECORD, id="c"))))
    assert ids_in(state) == "ab"


def test_deletion_reports_whether_any_token_existed() -> None:
    state = state_with("ab")
    assert apply(state, JoinTokenDelete(["x", "a"])) == ("ok", True)
    assert apply(state, JoinTokenDelete(["a"])) == ("ok", False)
    assert ids_in(state) == "b"


def test_snapshot_without_tokens_has_no_field_that_older_servers_reject() -> None:
    assert state_with("").part(JoinTokenComponent).snapshot_header() == {}


def test_snapshot_with_malformed_tokens_is_rejected_before_it_is_restored() -> None:
    with pytest.raises(ValueError, match=JOIN_TOKENS_KEY):
        JoinTokenComponent.check_untrusted({JOIN_TOKENS_KEY: b"\x01"})
