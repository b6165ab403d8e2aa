"""A simulated process, which handles incoming messages in order.

A held process gets no CPU time, so messages queue up in its sockets. A blocked process runs its
timers but receives nothing. A busy process spends `service_s` on each message. Like the agent's
event loop, a process reads up to one batch of queued messages before it runs its timers.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from svcmesh.simulate.clock import VirtualClock

QUEUE_MAX: Final = 4096
"""Maximum number of queued messages, roughly the socket buffers' capacity. More are dropped."""
BATCH_MAX: Final = 64
"""Messages read before pending timers run, as in `gossip.driver.packets`."""

_Work = tuple[Callable[..., None], tuple[Any, ...]]


class Process:
    """Queues and handles the incoming messages and timers of one simulated endpoint.

    Invariant: `queue` is None only if messages can be handled without `arrive`, because the process
    is not held or blocked and has no processing time.
    """

    __slots__ = (
        "_batch_left",
        "_busy_until",
        "_clock",
        "_is_blocked",
        "_is_draining",
        "_is_held",
        "_service_s",
        "_turns",
        "dropped",
        "queue",
        "receive",
        "refused",
        "serve",
    )

    def __init__(
        self,
        clock: VirtualClock,
        receive: Callable[[Any, Any], None],
        serve: Callable[[Any, Any], Any] | None,
        refused: Callable[[Any], None] | None,
        *,
        service_s: float,
    ) -> None:
        self.receive, self.serve, self.refused = receive, serve, refused
        self.queue: deque[_Work] | None = None
        self.dropped = 0
        """The number of messages dropped because the queue was full."""
        self._clock, self._service_s = clock, service_s
        self._busy_until = 0.0
        self._is_held = self._is_blocked = self._is_draining = False
        self._turns: deque[_Work] = deque()
        self._batch_left = BATCH_MAX
        if service_s:
            self.queue = deque()

    @property
    def service_s(self) -> float:
        """The processing time per message, in seconds."""
        return self._service_s

    @service_s.setter
    def service_s(self, value: float) -> None:
        self._service_s = value
        if value and self.queue is None:
            self.queue = deque()

    def arrive(self, action: Callable[..., None], *arguments: Any) -> None:  # noqa: ANN401  # passed through to `action`
        """Run the handler of an incoming message, or queue it if the process is not free."""
        queue = self.queue
        if queue is None:
            action(*arguments)
        elif len(queue) >= QUEUE_MAX:
            self.dropped += 1
        else:
            queue.append((action, arguments))
            self._drain()

    def turn(self, action: Callable[..., None], *arguments: Any) -> None:  # noqa: ANN401  # as above
        """Run a timer callback now, or after the current batch of queued messages."""
        if self.queue is None:
            action(*arguments)
        else:
            self._turns.append((action, arguments))
            self._drain()

    def hold(self) -> None:
        """Pause the process. Messages and timers are queued until `release`."""
        self._is_held = True
        if self.queue is None:
            self.queue = deque()

    def block(self) -> None:
        """Queue incoming messages until `release`, while timers keep running."""
        self._is_blocked = True
        if self.queue is None:
            self.queue = deque()

    def release(self) -> None:
        """Resume a paused or blocked process and start handling its queue."""
        self._is_held = self._is_blocked = False
        self._busy_until = self._clock.now
        self._drain()

    def end(self) -> None:
        """Terminate the process and discard its queued messages and timers."""
        self._is_held = True
        self.queue = deque()
        self._turns.clear()

    def _drain(self) -> None:
        """Handle queued work until none is left or the process is busy."""
        clock, queue = self._clock, self.queue
        while queue is not None and not self._is_held:
            can_read = bool(queue) and not self._is_blocked
            if not can_read and not self._turns:
                break
            if clock.now < self._busy_until:
                if not self._is_draining:
                    self._is_draining = True
                    clock.post_at(self._busy_until, self._drain_next)
                return
            if self._turns and (not can_read or not self._batch_left):
                self._batch_left = BATCH_MAX
                action, arguments = self._turns.popleft()
            else:
                self._batch_left = max(0, self._batch_left - 1)
                action, arguments = queue.popleft()
            self._busy_until = clock.now + self._service_s
            action(*arguments)
            queue = self.queue
        if not self._service_s and not self._is_held and not self._is_blocked:
            self.queue = None

    def _drain_next(self) -> None:
        self._is_draining = False
        self._drain()
