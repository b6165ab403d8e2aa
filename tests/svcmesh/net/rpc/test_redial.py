"""The backoff after repeatedly rejected connections."""

import asyncio
import errno
import ssl
from contextlib import suppress
from itertools import pairwise

import pytest

from svcmesh.agent.enrollment.messages import Hello
from svcmesh.net.rpc import OutgoingTlsPolicy, RpcPool, RpcRefusedError, redial
from svcmesh.net.rpc.frames import rejection_frame
from tests.support.builders import new_rpc_pool


def test_delay_starts_after_twenty_rejections_and_doubles_up_to_five_seconds() -> None:
    backoff, dialed_at = redial.RedialBackoff(), []
    for step in range(200):
        with suppress(RpcRefusedError):
            backoff.check(now=step / 8)
            backoff.record_rejection(RpcRefusedError("rejected"), now=step / 8)
            dialed_at.append(step / 8)
    gaps_s = [later - earlier for earlier, later in pairwise(dialed_at)]
    assert gaps_s == [1 / 8] * 20 + [0.25, 0.5, 1, 2, 4, 5, 5]


async def test_rejected_pool_repeats_the_error_without_dialing_until_its_policy_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(redial, "UNDELAYED_REDIALS", 2)
    monkeypatch.setattr(redial, "REDIAL_DELAY_S_MIN", 3600.0)
    monkeypatch.setattr("svcmesh.net.rpc.pool.DIAL_TIMEOUT_S", 30.0)
    pool = new_rpc_pool()

    def reject(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(rejection_frame("it has no certificate"))
        writer.close()

    async def call() -> tuple[object, ...]:
        with pytest.raises(RpcRefusedError) as caught:
            await pool.call(server.sockets[0].getsockname(), Hello(), timeout_s=30)
        return str(caught.value), caught.value.reason, caught.value.is_listening

    async with await asyncio.start_server(reject, "127.0.0.1", 0) as server:
        errors = [await call() for _ in range(10)]
        assert pool.counters["dialled"] == 3
        assert errors[3:] == [errors[2]] * 7
        pool.reconfigure(OutgoingTlsPolicy(expires_utc=1e10))
        await call()
        assert pool.counters["dialled"] == 4
        await pool.close()


async def test_unreachable_tls_peer_does_not_count_as_rejecting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def connect(*_: object, **__: object) -> None:
        raise OSError(errno.EHOSTUNREACH, "No route to host")

    monkeypatch.setattr(redial, "UNDELAYED_REDIALS", 0)
    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", connect)
    pool = RpcPool(policy=OutgoingTlsPolicy(tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)))
    for _ in range(5):
        with pytest.raises(RpcRefusedError, match="No route to host") as caught:
            await pool.call(("127.0.0.1", 1), Hello(), timeout_s=30)
        assert not caught.value.is_listening
    assert pool.counters["dialled"] == 5
    await pool.close()


@pytest.mark.parametrize("event", ["another outcome", "a new policy"])
async def test_earlier_rejections_are_forgotten_after_an_event_during_a_dial(
    monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    is_reconfigured = event == "a new policy"
    monkeypatch.setattr(redial, "UNDELAYED_REDIALS", 1)
    monkeypatch.setattr(redial, "REDIAL_DELAY_S_MIN", 3600.0)
    pool, dials = new_rpc_pool(), 0

    async def dial(*_: object) -> None:
        nonlocal dials
        dials += 1
        if dials == 2:
            if not is_reconfigured:
                raise ConnectionRefusedError
            pool.reconfigure(OutgoingTlsPolicy(expires_utc=1e10))
        raise RpcRefusedError("rejected")

    monkeypatch.setattr(pool, "_open_connection", dial)
    for _ in range(10):
        with pytest.raises(RpcRefusedError):
            await pool.call(("127.0.0.1", 1), Hello(), timeout_s=30)
    # After the second dial, the peer gets a first dial and one undelayed redial again.
    assert dials == 4
    await pool.close()


@pytest.mark.parametrize(
    ("count", "pause_s", "is_brief"), [(100, 0.01, True), (3, 3600, True), (40, 1, False)]
)
def test_rejections_are_a_fault_only_if_they_are_many_and_lasting(count, pause_s, is_brief) -> None:
    backoff = redial.RedialBackoff()
    for number in range(count):
        backoff.record_rejection(
            RpcRefusedError("rejected", is_listening=True), now=number * pause_s
        )
    assert backoff.is_brief is is_brief
