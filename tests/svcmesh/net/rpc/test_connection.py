"""An RPC connection makes exactly the state transitions in its table."""

import asyncio
from collections.abc import Callable
from itertools import pairwise, product
from typing import Final

import pytest

from svcmesh.net.rpc import Connection, Methods, connection
from svcmesh.net.rpc.connection import STEPS, State
from tests.svcmesh.net.rpc.test_strangers import Recorder, frame


class Transport(Recorder):
    def pause_reading(self) -> None:
        """Do nothing, because this transport never delivers data by itself."""


INPUTS: Final[dict[str, Callable[[Connection], object]]] = {
    "ready": lambda one: one.data_received(frame(4, "ready", "")),
    "refused": lambda one: one.data_received(frame(4, "refused", "no")),
    "asked to leave": lambda one: one.data_received(frame(4, "leaving", "")),
    "leave": lambda one: one.leave(),
    "time": lambda _: None,
    "lost": lambda one: one.connection_lost(None),
}


async def states_of(inputs: tuple[str, ...], *, dialled: bool) -> list[State]:
    """Return the sequence of states that a connection goes through for these inputs."""
    one = Connection(dialled=dialled)
    states = [one.state]
    one.connection_made(Transport())
    for name in inputs:
        states.append(one.state)
        if one.state is State.LOST:
            break
        INPUTS[name](one)
        if name == "time":
            await asyncio.sleep(0.001)
    return [*states, one.state]


async def test_every_step_of_the_table_is_taken_and_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "LEAVING_S", 0.0)
    taken = {state: set[State]() for state in State}
    for dialled, *inputs in product((True, False), *3 * [INPUTS]):
        states = await states_of(tuple(map(str, inputs)), dialled=bool(dialled))
        for before, after in pairwise(states):
            if before is not after:
                taken[before].add(after)
    assert taken == STEPS


@pytest.mark.parametrize(
    ("dialled", "inputs", "states"),
    [
        (True, ("ready", "leave", "lost"), [State.GREETING, State.OPEN, State.ENDING, State.LOST]),
        (False, ("leave", "time", "lost"), [State.OPEN, State.LEAVING, State.ENDING, State.LOST]),
    ],
)
async def test_who_was_dialled_hears_the_peer_for_a_while_after_it_has_asked_it_to_leave(
    dialled: bool, inputs: tuple[str, ...], states: list[State], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "LEAVING_S", 0.0)
    assert (await states_of(inputs, dialled=dialled))[1:] == states


async def test_who_dials_does_not_choose_the_question_that_it_has_to_answer() -> None:
    heard = list[object]()
    methods = Methods(notes={"raft": heard.append}, servers_only=frozenset({"raft"}))
    one = Connection(methods, dialled=False)
    one.challenge("ours", lambda question: [f"proof of {question}"])
    one.connection_made(Transport())
    one.data_received(frame(4, "ready", "theirs") + frame(4, "server", "proof of theirs"))
    one.data_received(frame(3, "raft", 1))
    one.data_received(frame(4, "server", "proof of ours") + frame(3, "raft", 2))
    assert heard == [2]
