"""The event loop that reads datagram sockets in the middle of a burst of callbacks."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from svcmesh.lib.loop import datagrams_first
from svcmesh.lib.loop.datagrams_first import STRIDE, DatagramsFirstLoop

BURST = 40


class Scene:
    """A burst of callbacks that take a simulated 3 ms each. The tenth sends a datagram."""

    def __init__(self, stack: ExitStack) -> None:
        self.now, self.log, self._stack = 0.0, [], stack
        self.loop = stack.enter_context(asyncio.Runner(loop_factory=DatagramsFirstLoop)).get_loop()
        self.udp = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        self.udp.bind(("127.0.0.1", 0))
        self.udp.setblocking(False)
        self.loop.add_reader(self.udp, lambda: self.log.append(self.udp.recv(16)))

    def work(self, number: int) -> None:
        self.now += 0.003
        self.log.append(number)
        if len(self.log) == 10:
            self.udp.sendto(b"query", self.udp.getsockname())

    def readable_streams(self) -> None:
        def read(sock: socket.socket, number: int) -> None:
            self.loop.remove_reader(sock)
            self.work(number)

        for number in range(BURST):
            near, far = map(self._stack.enter_context, socket.socketpair())
            far.send(b"request")
            self.loop.add_reader(near, read, near, number)

    def resumed_tasks(self) -> None:
        async def step(number: int) -> None:
            self.work(number)

        self._tasks = [self.loop.create_task(step(number)) for number in range(BURST)]

    def run_one_iteration(self) -> None:
        self.loop.stop()
        self.loop.run_forever()


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch):
    with ExitStack() as stack:
        scene = Scene(stack)
        monkeypatch.setattr(datagrams_first, "monotonic", lambda: scene.now)
        yield scene


@pytest.mark.parametrize("burst", [Scene.readable_streams, Scene.resumed_tasks])
def test_datagram_is_read_during_a_burst_that_still_ends_in_one_iteration(scene, burst) -> None:
    burst(scene)
    scene.run_one_iteration()
    assert 10 <= scene.log.index(b"query") <= 10 + STRIDE
    scene.log.remove(b"query")
    assert sorted(scene.log) == [*range(BURST)]


def test_checkpoints_keep_the_order_of_tasks(scene) -> None:
    scene.resumed_tasks()
    scene.run_one_iteration()
    assert [one for one in scene.log if one != b"query"] == [*range(BURST)]


def test_short_burst_is_not_interrupted(scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(datagrams_first, "PATIENCE_S", 1.0)
    scene.resumed_tasks()
    scene.run_one_iteration()
    assert scene.log == [*range(BURST)]
    scene.run_one_iteration()
    assert scene.log[-1] == b"query"


def test_removed_reader_is_not_called(scene) -> None:
    scene.loop.remove_reader(scene.udp.fileno())
    scene.resumed_tasks()
    scene.run_one_iteration()
    assert scene.log == [*range(BURST)]
