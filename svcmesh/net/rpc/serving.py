"""RPC method tables, and the execution of incoming calls on one connection."""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Final

from msgspec import Struct, field

from svcmesh.lib.loop.cycles import without_tracebacks
from svcmesh.lib.loop.write_steps import abandon
from svcmesh.net.rpc.declarations import Reply
from svcmesh.net.rpc.errors import ErrorCode, RpcError
from svcmesh.net.rpc.frames import Body, FrameType
from svcmesh.net.rpc.token_context import ANONYMOUS, CALLER, TOKEN

logger = logging.getLogger("rpc")

DEADLINE_S_MAX: Final = 3600.0
"""The upper limit on the timeout that a caller can request."""
METHOD_SHOWN_MAX: Final = 100
"""Maximum characters of an unknown method's name that are echoed in the error."""


def seconds_untrusted(seconds: float, *, max_s: float) -> float:
    """Clamp a duration from a peer to between 0 and `max_s`.

    NaN, which breaks timers, becomes 0.
    """
    return min(float(seconds), max_s) if seconds > 0 else 0.0


class Methods(Struct, frozen=True):
    """The functions that receive a peer's bodies, by method name.

    `agent/rpc/rpc_authorization.py` builds them from the declared `RpcMethods`. A function in
    `calls` receives the body and the seconds until the deadline, and returns the response.
    """

    calls: Mapping[str, Callable[[Body, float], Awaitable[Body]]] = field(default_factory=dict)
    notifications: Mapping[str, Callable[[Body], None]] = field(default_factory=dict)
    servers_only: frozenset[str] = frozenset()
    """The names of calls and notifications that only servers may send."""
    direct: Mapping[str, Callable[[Body, Reply[Body]], bool]] = field(default_factory=dict)
    """Optional fast paths, which need no task, for methods in `calls`.

    A fast path either returns True and replies exactly once, now or later, or returns False without
    any effect.
    """


NO_METHODS: Final = Methods()


class ServedCalls:
    """Runs the incoming RPC calls of one peer, at most `count_max` at a time.

    A call counts until its response is written. `try_respond` writes a response frame at once,
    unbatched if its second argument is True, or returns False if the frame needs `respond_later`.
    `on_ended` is called after each call finishes.
    """

    def __init__(
        self,
        methods: Methods,
        count_max: int,
        *,
        counters: Counter[str],
        try_respond: Callable[[list[Body], bool], bool],
        respond_later: Callable[[list[Body]], Coroutine[Any, Any, None]],
        on_ended: Callable[[], object],
    ) -> None:
        self._methods, self._count_max = methods, count_max
        self._counters, self._on_ended = counters, on_ended
        self._try_respond, self._respond_later = try_respond, respond_later
        self.is_server = True
        """Whether the peer may call server-only methods, and any method without a token."""
        self.is_proof_waived: Callable[[], bool] = lambda: False
        """Returns whether servers need not prove their identity, because some are unable to."""
        self.caller = ""
        """The peer's address."""
        self.token = ""
        """The ACL token for the peer's calls. Empty if the peer has sent none."""
        self._working: set[asyncio.Task[None]] = set()
        self._tasks_by_id: dict[str, asyncio.Task[None]] = {}
        """The latest task of each call ID, in the form in which `cancel` messages name it."""
        self._replying: set[object] = set()
        """Markers for the calls in progress on a fast path.

        Call IDs are not used, because a peer could repeat an ID to evade the limit.
        """

    def __len__(self) -> int:
        return len(self._working) + len(self._replying)

    def serve(self, call_id: int, method: str, body: Body, timeout_s: float) -> None:
        """Start handling an incoming call, or respond with an error if it cannot be accepted."""
        call = self._methods.calls.get(method)
        if call is None:
            self._respond_error(call_id, ErrorCode.UNKNOWN_METHOD, method[:METHOD_SHOWN_MAX])
            return
        if not (self.is_server or self._may_call(method)):
            self._respond_error(call_id, ErrorCode.NOT_A_SERVER, f"{method} is for servers only")
            return
        if len(self) >= self._count_max:
            self._counters["dropped.overloaded"] += 1
            self._respond_error(call_id, ErrorCode.OVERLOADED, "too many concurrent RPC calls")
            return
        TOKEN.set(self.token or (None if self.is_server else ANONYMOUS))
        CALLER.set(self.caller)
        if not self._serve_directly(call_id, method, body):
            seconds_left = seconds_untrusted(timeout_s, max_s=DEADLINE_S_MAX)
            self._start(call_id, self._work(call_id, partial(call, body, seconds_left)))

    def handle_notification(self, method: str, body: Body) -> None:
        """Run the handler for a one-way notification. Errors are logged, not sent to the peer."""
        handler = self._methods.notifications.get(method)
        if handler is None:
            self._counters["dropped.unknown-note"] += 1
        elif self.is_server or self._may_call(method):
            try:
                handler(body)
            except Exception:
                # A failing handler must not let an untrusted peer break the connection.
                self._log_failure("note")

    def cancel_call(self, call_id: str) -> None:
        """Cancel a call that the peer no longer waits for. It gets no response."""
        if (task := self._tasks_by_id.get(call_id)) is not None:
            abandon(task)

    def cancel(self) -> list[asyncio.Task[None]]:
        """Cancel the calls in progress, because the connection has closed.

        Return those that continue, because they must finish a write (`lib/loop/write_steps.py`).
        """
        # Break the reference cycle with the connection (`lib/loop/gc_tuning.py`).
        self._try_respond = self._on_ended = _ignore
        del self._respond_later
        return [task for task in self._working if abandon(task)]

    def _start(self, call_id: int, work: Coroutine[Any, Any, None]) -> None:
        key = str(call_id)
        task = self._tasks_by_id[key] = asyncio.get_running_loop().create_task(work)
        self._working.add(task)
        task.add_done_callback(partial(self._on_task_done, key))

    def _respond(self, frame: list[Body], *, flush: bool = False) -> None:
        if not self._try_respond(frame, flush):
            self._start(frame[1], self._respond_later(frame))

    def _serve_directly(self, call_id: int, method: str, body: Body) -> bool:
        direct = self._methods.direct.get(method)
        if direct is None:
            return False
        # A separate marker: using `reply` itself would create a reference cycle for every call.
        call = object()

        def reply(response: Body) -> None:
            self._replying.discard(call)
            if isinstance(response, RpcError):
                self._respond_error(call_id, response.code, response.text)
            else:
                self._respond([FrameType.RESPONSE, call_id, response], flush=True)
            self._on_ended()

        self._replying.add(call)
        try:
            is_handled = direct(body, reply)
        except Exception:
            # As in `_work`.
            self._log_failure("call")
            self._replying.discard(call)
            self._respond_error(call_id, ErrorCode.INTERNAL, "internal error")
            return True
        if not is_handled:
            self._replying.discard(call)
        return is_handled

    async def _work(self, call_id: int, work: Callable[[], Awaitable[Body]]) -> None:
        try:
            frame = [FrameType.RESPONSE, call_id, await work()]
            if not self._try_respond(frame, False):
                await self._respond_later(frame)
        except RpcError as error:
            without_tracebacks(error)
            self._respond_error(call_id, error.code, error.text)
        except Exception:
            # A bug in one method must not affect other calls. The caller gets a generic error.
            self._log_failure("call")
            self._respond_error(call_id, ErrorCode.INTERNAL, "internal error")

    def _log_failure(self, kind: str) -> None:
        """Log the exception that is being handled, and count it."""
        self._counters[f"failed.{kind}"] += 1
        logger.exception("unexpected error in an RPC %s handler", kind)

    def _on_task_done(self, key: str, task: asyncio.Task[None]) -> None:
        if self._tasks_by_id.get(key) is task:
            del self._tasks_by_id[key]
        self._working.discard(task)
        self._on_ended()

    def _respond_error(self, call_id: int, code: str, text: str) -> None:
        self._respond([FrameType.ERROR, call_id, code, text])

    def _may_call(self, method: str) -> bool:
        """Return whether a peer that has not authenticated as a server may call `method`."""
        if method not in self._methods.servers_only:
            return True
        if self.is_proof_waived():
            # Servers of 0.1 do not respond to a challenge, but must take part in Raft. Their other
            # calls stay anonymous, because they may be made for an HTTP client.
            return True
        self._counters["dropped.not-a-server"] += 1
        return False


def _ignore(*_: object) -> bool:
    """Do nothing. This replaces the callbacks after the connection has closed."""
    return True
