"""An HTTP connection follows its transition tables for any sequence of events."""

import asyncio
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.net.http.connection import Connection, ServerContext
from svcmesh.net.http.messages import DeferredResponse, Request, Response
from svcmesh.net.http.states import RESPONSE_TRANSITIONS, Event, ReceiveState, ResponseState
from tests.support.builders import new_connection_limiter


class Wire(asyncio.Transport):
    """A fake transport that records whether it is paused or closed."""

    def __init__(self) -> None:
        super().__init__()
        self.is_paused = self.is_closed = False

    def write(self, data: object) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        self.is_closed = True

    abort = close

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False


class Walk:
    """Drives one connection through events, one method per event."""

    def __init__(self) -> None:
        self.wire, self.pending = Wire(), list[DeferredResponse]()
        bounds = new_connection_limiter()
        shared = ServerContext(
            self.handle,
            lambda _: None,
            frozenset(),
            None,
            bounds,
            {},
            has_tokens=False,
            on_get=lambda *_: None,
            build_fast=None,
        )
        self.connection = Connection(shared)
        self.connection.connection_made(self.wire)

    def handle(self, _: Request) -> DeferredResponse:
        self.pending.append(DeferredResponse())
        return self.pending[-1]

    def get(self) -> None:
        self.connection.data_received(b"GET / HTTP/1.1\r\n\r\n")

    def get_last(self) -> None:
        self.connection.data_received(b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n")

    def begin_put(self) -> None:
        self.connection.data_received(b"PUT / HTTP/1.1\r\nContent-Length: 2\r\n\r\na")

    def end_put(self) -> None:
        self.connection.data_received(b"b")

    def settle(self) -> None:
        if self.pending:
            self.pending.pop(0).resolve(Response())

    def end(self) -> None:
        self.connection.close_gracefully()

    def send_garbage(self) -> None:
        self.connection.data_received(b"\0\r\n\r\n")

    def stall(self) -> None:
        self.connection.pause_writing()

    def read(self) -> None:
        self.connection.resume_writing()

    def hang_up(self) -> None:
        self.connection.connection_lost(None)


TO: dict[ResponseState, list[Callable[[Walk], None]]] = {
    ResponseState.READY: [],
    ResponseState.BUSY: [Walk.get],
    ResponseState.ENDING: [Walk.begin_put, Walk.end],
    ResponseState.LAST: [Walk.get, Walk.end],
    ResponseState.OVER: [Walk.send_garbage],
}
HAPPENS = {
    Event.BEGUN: Walk.get,
    Event.ANSWERED: Walk.settle,
    Event.ENDED: Walk.end,
    Event.CUT: Walk.hang_up,
}


@pytest.mark.parametrize(("state", "event"), RESPONSE_TRANSITIONS)
async def test_every_transition_is_reachable(state: ResponseState, event: Event) -> None:
    walk = Walk()
    for step in TO[state]:
        step(walk)
    assert walk.connection.response_state is state
    is_put = (state, event) == (ResponseState.ENDING, Event.BEGUN)
    (Walk.end_put if is_put else HAPPENS[event])(walk)
    assert walk.connection.response_state is RESPONSE_TRANSITIONS[state, event]


STEPS = (
    Walk.get, Walk.get_last, Walk.begin_put, Walk.end_put, Walk.settle, Walk.end,
    Walk.send_garbage, Walk.stall, Walk.read,
)  # fmt: skip


@given(st.lists(st.sampled_from(STEPS), max_size=20))
def test_random_event_sequences_preserve_the_invariants(
    steps: list[Callable[[Walk], None]],
) -> None:
    async def main() -> None:
        walk = Walk()
        for step in [*steps, Walk.hang_up]:
            step(walk)
            connection = walk.connection
            is_busy = connection.response_state in (ResponseState.BUSY, ResponseState.LAST)
            assert is_busy == (connection.current is not None)
            assert walk.wire.is_paused == (connection.receive_state is ReceiveState.HELD)
        assert connection.response_state is ResponseState.OVER

    asyncio.run(main())
