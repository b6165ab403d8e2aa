"""An RPC connection makes exactly the state transitions in its table."""

import asyncio
from collections.abc import Callable
from itertools import pairwise, product
from typing import Final

import pytest

from svcmesh.net.rpc import Connection, Methods, connection
from svcmesh.net.rpc.connection import TRANSITIONS, URGENT_BYTES, State
from svcmesh.net.rpc.parts import UNSENT_BYTES_MAX
from svcmesh.net.rpc.sockets import SendState
from tests.support.virtual import in_virtual_time
from tests.svcmesh.net.rpc.raw_frames import Recorder, frame


class Transport(Recorder):
    def pause_reading(self) -> None:
        """Do nothing, because this transport never delivers data by itself."""


INPUTS: Final[dict[str, Callable[[Connection], object]]] = {
    "ready": lambda conn: conn.data_received(frame(4, "ready", "")),
    "refused": lambda conn: conn.data_received(frame(4, "refused", "no")),
    "asked to leave": lambda conn: conn.data_received(frame(4, "leaving", "")),
    "leave": lambda conn: conn.leave(),
    "time": lambda _: None,
    "lost": lambda conn: conn.connection_lost(None),
}


async def states_of(inputs: tuple[str, ...], *, dialled: bool) -> list[State]:
    """Return the sequence of states that a connection goes through for these inputs."""
    conn = Connection(is_dialer=dialled)
    states = [conn.state]
    conn.connection_made(Transport())
    for name in inputs:
        states.append(conn.state)
        if conn.state is State.LOST:
            break
        INPUTS[name](conn)
        if name == "time":
            await asyncio.sleep(0.001)
    return [*states, conn.state]


async def test_exactly_the_listed_transitions_occur(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "LEAVING_S", 0.0)
    taken = {state: set[State]() for state in State}
    for dialled, *inputs in product((True, False), *3 * [INPUTS]):
        states = await states_of(tuple(map(str, inputs)), dialled=bool(dialled))
        for before, after in pairwise(states):
            if before is not after:
                taken[before].add(after)
    assert taken == TRANSITIONS


@pytest.mark.parametrize(
    ("dialled", "inputs", "states"),
    [
        (True, ("ready", "leave", "lost"), [State.GREETING, State.OPEN, State.ENDING, State.LOST]),
        (False, ("leave", "time", "lost"), [State.OPEN, State.LEAVING, State.ENDING, State.LOST]),
    ],
)
async def test_only_the_acceptor_passes_through_the_leaving_state(
    dialled: bool, inputs: tuple[str, ...], states: list[State], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "LEAVING_S", 0.0)
    assert (await states_of(inputs, dialled=dialled))[1:] == states


@pytest.mark.parametrize(("size", "is_written"), [(URGENT_BYTES - 20, True), (URGENT_BYTES, False)])
@in_virtual_time
async def test_only_a_small_response_is_written_to_a_congested_connection(
    size, is_written, monkeypatch
):
    async def echo(body, _):
        return body

    conn, transport = Connection(Methods({"echo": echo}), is_dialer=False), Transport()
    transport.get_write_buffer_size = lambda: UNSENT_BYTES_MAX
    monkeypatch.setattr(
        connection, "send_state", lambda _: SendState(unsent_bytes=UNSENT_BYTES_MAX)
    )
    conn.connection_made(transport)
    conn.data_received(frame(0, 1, "echo", b"x" * size, 60_000))
    await asyncio.sleep(1)
    assert (b"x" * size in transport.written) is is_written
    conn.connection_lost(None)


async def test_dialer_cannot_choose_its_own_challenge() -> None:
    received = list[object]()
    methods = Methods(notifications={"raft": received.append}, servers_only=frozenset({"raft"}))
    conn = Connection(methods, is_dialer=False)
    conn.challenge("ours", lambda question: [f"proof of {question}"])
    conn.connection_made(Transport())
    conn.data_received(frame(4, "ready", "theirs") + frame(4, "server", "proof of theirs"))
    conn.data_received(frame(3, "raft", 1))
    conn.data_received(frame(4, "server", "proof of ours") + frame(3, "raft", 2))
    assert received == [2]
