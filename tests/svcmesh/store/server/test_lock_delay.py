"""A session that the leader invalidates starts its lock delay, because the holder may still run."""

import pytest

from svcmesh.store.state import Session, encode_command
from svcmesh.store.state.commands import AnyCommand, KvLock, SessionCreate
from tests.svcmesh.store.server.session_leader import Checked, Leader, run

DELAY_MS = 15_000


def apply(leader: Leader, command: AnyCommand, wall_ms: int = 0) -> object:
    store = leader.store
    return store.apply(store.index + 1, encode_command(command, wall_ms=wall_ms))[1]


def create_session(
    leader: Leader, id_: str, *, ttl: str = "", checks: tuple[str, ...] = ()
) -> None:
    session = Session(id_, "", "n1", checks, (), DELAY_MS * 1_000_000, "release", ttl)
    apply(leader, SessionCreate(session))
    leader.invalidator.handle_created(id_)


def acquire(leader: Leader, session: str, *, wall_ms: int) -> object:
    return apply(leader, KvLock("lock", b"", 0, session), wall_ms)


@pytest.mark.parametrize("cause", ["TTL expires", "check fails", "node fails"])
def test_lock_of_an_invalidated_session_is_unavailable_during_the_lock_delay(
    cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        leader = Leader(monkeypatch)
        node = leader.nodes["n1"] = Checked({"serfHealth": "passing", "app": "passing"})
        create_session(leader, "holder", ttl="10s", checks=("serfHealth", "app"))
        assert acquire(leader, "holder", wall_ms=0)
        await leader.scan()
        if cause == "TTL expires":
            leader.now += 20.1
        else:
            node.statuses["app" if cause == "check fails" else "serfHealth"] = "critical"
            leader.catalog_index, leader.silent_s = 2, 60.0
        await leader.scan()
        assert leader.ids == set()
        create_session(leader, "successor")
        assert not acquire(leader, "successor", wall_ms=DELAY_MS - 1)
        assert acquire(leader, "successor", wall_ms=DELAY_MS + 1)

    run(scenario())
