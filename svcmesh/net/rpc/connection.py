"""One connection: what is written and read, its bounds, and how it ends.

Frames are `frames.py`'s, our calls `outgoing.py`'s, the peer's `serving.py`'s.

Nothing that a peer sends raises: a frame that is none, larger than the bound or never finished
costs the connection. A peer that does not read costs bounded memory: we stop reading its calls,
refuse ours, drop notes, and hang up when it takes nothing for a while.

| state | what goes on | becomes | when |
| --- | --- | --- | --- |
| new | nothing: there is no transport | greeting; open | connected, as who dialled; as who was |
| greeting | the peer has yet to take us | open; ending | it says `ready`; `refused` |
| open | calls, both ways | leaving; ending | it is to end, as who was dialled; as who dialled |
| leaving | no calls of ours, but still the peer's | ending | `LEAVING_S` are over |
| ending | what is under way, then it is closed | | |
| any but new | | lost | the transport has ended |
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Coroutine, Mapping
from enum import Enum, auto
from functools import partial
from hmac import compare_digest
from typing import Any, Final

from msgspec import Struct

from svcmesh.lib.loop.callbacks import Done, settle
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.lib.loop.transports import receiving, release
from svcmesh.net.rpc.errors import RpcError, RpcRefusedError
from svcmesh.net.rpc.frames import (
    LENGTH,
    LONG_BYTES,
    Body,
    ControlMessage,
    FrameBuffer,
    FrameError,
    Kind,
    is_answer,
    is_long,
    pack_about,
    pack_in_steps,
    unpack_in_steps,
    unpack_untrusted,
)
from svcmesh.net.rpc.outgoing import PendingCalls
from svcmesh.net.rpc.packing import pack
from svcmesh.net.rpc.security import HUNG_UP
from svcmesh.net.rpc.serving import DEADLINE_S_MAX, NO_METHODS, Methods, ServedCalls
from svcmesh.net.rpc.sockets import is_unheard
from svcmesh.net.rpc.token_context import TOKEN

LEAVING_S: Final = 15.0
"""From asking the peer to use another connection to reading no more of it."""
LEAVING_S_MAX: Final = DEADLINE_S_MAX
"""For what is under way then."""
LARGE_BYTES: Final = 256 * 1024
"""Who holds less than this of our memory is not looked at twice."""
REASON_SHOWN_MAX: Final = 200
"""Characters of a peer's reason for refusing us that are passed on."""


class State(Enum):
    """Of a connection, as the table above has it."""

    NEW = auto()
    GREETING = auto()
    OPEN = auto()
    LEAVING = auto()
    ENDING = auto()
    LOST = auto()


STEPS: Final = {
    State.NEW: {State.GREETING, State.OPEN},
    State.GREETING: {State.OPEN, State.ENDING, State.LOST},
    State.OPEN: {State.LEAVING, State.ENDING, State.LOST},
    State.LEAVING: {State.ENDING, State.LOST},
    State.ENDING: {State.LOST},
    State.LOST: set[State](),
}
"""What each may become."""


class Bounds(Struct, frozen=True, kw_only=True):
    """Of one connection."""

    frame_bytes_max: int = 16 * 1024 * 1024
    """Of a frame from who was dialled: an answer."""
    call_bytes_max: int = 4 * 1024 * 1024
    """Of a frame from who dialled, a call. Far below 22 * 2^24, which would look like TLS."""
    call_containers_max: int = 20_000
    """Lists and maps in such a frame: a byte each, but a hundred when they are unpacked."""
    calls_max: int = 4096
    """Calls of the peer that are being worked on; more are refused."""
    waiting_max: int = 16_384
    """Our calls without an answer."""
    unsent_bytes_max: int = 32 * 1024 * 1024
    """Written but not taken by the network; beyond it nothing more is written."""
    paused_bytes: int = 1024 * 1024
    """Likewise; beyond it we read no more from whoever dialled us, until a quarter is left."""
    stall_s: float = 30.0
    """Who takes nothing for this long, or begins a frame and sends no more of it, is lost."""


class Connection(asyncio.Protocol):
    """One end of a connection. `on_lost` is called once, when it has ended."""

    def __init__(
        self,
        methods: Methods = NO_METHODS,
        *,
        bounds: Bounds | None = None,
        counters: Counter[str] | None = None,
        dialled: bool = True,
        on_made: Callable[["Connection", asyncio.Transport], None] = lambda _, __: None,
        on_lost: Callable[["Connection"], None] = lambda _: None,
        on_large: Callable[["Connection"], None] = lambda _: None,
    ) -> None:
        """Make one that has no transport yet.

        Args:
            methods: What the peer may call.
            bounds: Of memory and patience.
            counters: Where to count.
            dialled: Whether it is ours: then nothing is sent before the peer is ready. Only who was
                dialled stops reading when its answers are not taken, so never both.
            on_made: Told before anything is read.
            on_lost: Told once, if `on_made` was.
            on_large: Told when this connection holds much of our memory (`held_bytes`).
        """
        self._bounds = bounds = bounds or Bounds()
        self._counters: Counter[str] = Counter() if counters is None else counters
        self._on_made, self._on_lost, self._on_large = on_made, on_lost, on_large
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._receiving: asyncio.Transport
        """The same, or with TLS the one below: see `loop/transports.py`."""
        self._dialled = dialled
        sizes = bounds.call_bytes_max, bounds.frame_bytes_max
        self._bytes_out_max, bytes_in_max = sizes if dialled else reversed(sizes)
        self._incoming = FrameBuffer(bytes_in_max)
        # Who was dialled is trusted with the shape of its answers, which are large.
        self._containers_max = None if dialled else bounds.call_containers_max
        self._unwritten: list[bytes] = []
        self._unwritten_bytes = self._written_bytes = 0
        self._waiting = PendingCalls(
            bounds.waiting_max, self._counters, on_ended=self._close_when_idle
        )
        self._served = ServedCalls(
            methods,
            bounds.calls_max,
            counters=self._counters,
            answer=self._answer,
            on_ended=self._close_when_idle,
        )
        self._tells_tokens = True
        self._told_token = ""
        """For whom the peer believes our calls to be made."""
        self._challenge = ""
        """What was asked, of us or by us."""
        self._proofs: Callable[[str], Collection[str]] = lambda _: ()
        """Gives the answers that we take."""
        self._greeted: asyncio.Future[None] = self._loop.create_future()
        """For who waits for the end of `State.GREETING`."""
        self._tasks = BackgroundTasks()
        self._long_answers = 0
        """Those that are being packed or unpacked."""
        self.state = State.NEW
        """Changed here alone."""
        self._timers: dict[str, asyncio.TimerHandle] = {}
        """By what has lasted too long when they end."""

    @property
    def is_open(self) -> bool:
        """Whether calls can be made."""
        transport = self._transport
        return self.state is State.OPEN and transport is not None and not transport.is_closing()

    @property
    def is_unheard(self) -> bool:
        """Whether the peer's host takes nothing of what we send."""
        transport = self._transport
        if transport is None or not self.is_open:
            return False
        return is_unheard(transport.get_extra_info("socket"))

    @property
    def peer_certificate(self) -> Mapping[str, Any] | None:
        """What the other side has shown, as `SSLSocket.getpeercert` gives it; None without TLS."""
        transport = self._transport
        return None if transport is None else transport.get_extra_info("peercert")

    @property
    def held_bytes(self) -> int:
        """Memory that this peer costs us: what it has not finished, and what it does not take."""
        transport = self._transport
        unsent = 0 if transport is None else transport.get_write_buffer_size()
        return len(self._incoming.unfinished) + self._unwritten_bytes + unsent

    def name_caller(self, address: str) -> None:
        """Say where the peer is, for those who refuse its calls."""
        self._served.caller = address

    def distrust(self) -> None:
        """Let the peer call only what anybody may, not what servers call."""
        self._served.is_server = False

    def challenge(self, question: str, proofs: Callable[[str], Collection[str]]) -> None:
        """Distrust the peer until it gives one of the answers to this question.

        As soon as there are none, nobody has to answer.
        """
        self.distrust()
        self._challenge, self._proofs = question, proofs
        self._served.is_excused = lambda: not proofs(question)

    def keep_secrets(self) -> None:
        """Name no tokens to the peer: others could listen."""
        self._tells_tokens = False

    def prove(self, answer: Callable[[str], str]) -> None:
        """Answer the peer's challenge, if there was one, once it is ready."""
        if self._challenge:
            self._say(ControlMessage.SERVER, answer(self._challenge))

    # -- calling ----------------------------------------------------------------------------------

    async def call(self, method: str, body: Body, *, timeout_s: float) -> Body:
        """Call the peer and return its answer.

        Raises:
            RpcError: The peer answered with one.
            RpcRefusedError: It was not sent.
            RpcClosedError, RpcTimeoutError: What became of it is unknown.
        """
        answer: asyncio.Future[Body] = self._loop.create_future()
        call_id = self.begin_call(method, body, partial(settle, answer), timeout_s=timeout_s)
        try:
            return await answer
        finally:
            self._waiting.forget(call_id)
            # What it raises knows it by the traceback: a ring, and we would stay with it.
            del answer

    def begin_call(
        self, method: str, body: Body, done: Done, *, timeout_s: float, at_once: bool = False
    ) -> int:
        """Call the peer without a task: `done` gets the answer, or what `call` raises.

        With `at_once` it does not wait for what else is said in this turn of the loop.

        Raises:
            RpcRefusedError: It was not sent, and `done` will not be called.
        """
        call_id = self._waiting.add(done, method, timeout_s)
        token = TOKEN.get() or ""
        if token != self._told_token and self._tells_tokens:
            self._say(ControlMessage.TOKEN, token)
            self._told_token = token
        try:
            self._send([Kind.CALL, call_id, method, body, int(timeout_s * 1000)])
        except RpcRefusedError:
            self._waiting.forget(call_id)
            raise
        if at_once:
            self._flush()
        return call_id

    def note(self, method: str, body: Body, *, at_once: bool = False) -> bool:
        """Tell the peer; False when it was dropped.

        With `at_once` it does not wait for what else is said in this turn of the loop.
        """
        try:
            self._send([Kind.NOTE, method, body])
        except RpcRefusedError:
            return False
        if at_once:
            self._flush()
        return True

    async def ready(self) -> None:
        """Wait until the peer has taken the connection that we dialled.

        Raises:
            RpcRefusedError: It has not.
        """
        await asyncio.shield(self._greeted)

    def leave(self) -> None:
        """End the connection without ending a call: no new ones, please.

        Our own calls are waited for; of the peer's, those that come within `LEAVING_S`.
        """
        if self._dialled:
            self._become(State.ENDING)
            self._close_when_idle()
        elif self._become(State.LEAVING):
            self._say(ControlMessage.LEAVING)
            self._bound("leaving", LEAVING_S, self._stop_reading)

    def _stop_reading(self) -> None:
        self._become(State.ENDING)
        if self._transport is not None:
            self._transport.pause_reading()
        self._bound("leaving", LEAVING_S_MAX, self.close)
        self._close_when_idle()

    def _close_when_idle(self) -> None:
        if self.state is State.ENDING and not (self._waiting or self._served or self._long_answers):
            self.close()

    def _become(self, state: State) -> bool:
        """Take a step if `STEPS` has it; else nothing changes."""
        has_step = state in STEPS[self.state]
        if has_step:
            self.state = state
        return has_step

    def _bound(self, what: str, seconds: float, end: Callable[[], None]) -> None:
        """Call `end` if that lasts longer."""
        self._timers[what] = self._loop.call_later(seconds, end)

    def _end_bound(self, what: str) -> None:
        timer = self._timers.pop(what, None)
        if timer is not None:
            timer.cancel()

    def _spawn(self, long_answer: Coroutine[Any, Any, None]) -> None:
        self._long_answers += 1
        self._tasks.spawn(long_answer).add_done_callback(self._end_long_answer)

    def _end_long_answer(self, _: object) -> None:
        self._long_answers -= 1
        if self._transport is not None:
            self._close_when_idle()
        elif not self._long_answers:
            self._waiting.close()

    def close(self) -> None:
        """End the connection; calls that wait end with it."""
        if self._transport is not None:
            self._flush()
            self._transport.close()

    def abort(self) -> None:
        """End it at once, whatever the peer has not taken yet."""
        if self._transport is not None:
            self._transport.abort()

    def drop(self, reason: str) -> None:
        """End it at once, and count why."""
        self._counters[f"dropped.{reason}"] += 1
        self._incoming.clear()
        self.abort()

    # -- writing ----------------------------------------------------------------------------------

    @property
    def _is_closing(self) -> bool:
        return self._transport is None or self._transport.is_closing()

    def _send(self, frame: list[Body]) -> None:
        """Write a frame of ours, or refuse."""
        if not self.is_open:
            raise RpcRefusedError("not connected")
        packed = pack(frame)
        if len(packed) > self._bytes_out_max:
            raise RpcRefusedError(f"too large for a call: {len(packed)} bytes")
        if not self._has_room(len(packed)):
            self._counters["dropped.unsent"] += 1
            raise RpcRefusedError("the peer does not read")
        self._write(packed)

    def _answer(self, frame: list[Body], *, at_once: bool = False) -> None:
        """Write an answer, or end the connection: its caller would wait for it in vain."""
        if self._is_closing:
            return
        if is_long(frame):
            self._spawn(self._answer_at_length(frame))
            return
        self._write_answer(frame, pack(frame))
        if at_once:
            self._flush()

    async def _answer_at_length(self, frame: list[Body]) -> None:
        packed = await in_turns(pack_in_steps(frame))
        if not self._is_closing:
            self._write_answer(frame, packed)

    def _write_answer(self, frame: list[Body], packed: bytes) -> None:
        if len(packed) > self._bytes_out_max:
            self._counters["dropped.answer-too-large"] += 1
            most = self._bytes_out_max
            text = f"the answer has {len(packed)} bytes, and agents send each other at most {most}"
            packed = pack([Kind.ERROR, frame[1], "too-large", text])
        if not self._has_room(len(packed)):
            self.drop("unsent")
            return
        self._write(packed)

    def _say(self, word: str, text: str = "") -> None:
        if not self._is_closing:
            self._write(pack_about(word, text))

    def _has_room(self, size: int) -> bool:
        assert self._transport is not None
        unsent = self._transport.get_write_buffer_size() + self._unwritten_bytes
        if unsent > LARGE_BYTES:
            self._on_large(self)
        return unsent + size <= self._bounds.unsent_bytes_max

    def _write(self, packed: bytes) -> None:
        # All frames of one turn of the loop go out together: one system call, one TLS record.
        if not self._unwritten:
            self._loop.call_soon(self._flush)
        self._unwritten.append(LENGTH.pack(len(packed)))
        self._unwritten.append(packed)
        self._unwritten_bytes += LENGTH.size + len(packed)

    def _flush(self) -> None:
        transport = self._transport
        if self._unwritten and transport is not None and not transport.is_closing():
            self._written_bytes += self._unwritten_bytes
            transport.write(b"".join(self._unwritten))
        self._unwritten.clear()
        self._unwritten_bytes = 0

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Connected, with TLS its handshake included."""
        assert isinstance(transport, asyncio.Transport)
        self._transport, self._receiving = transport, receiving(transport)
        self._become(State.GREETING if self._dialled else State.OPEN)
        bounds = self._bounds
        self._on_made(self, transport)
        transport.set_write_buffer_limits(high=bounds.paused_bytes, low=bounds.paused_bytes // 4)
        if not self._dialled:
            self._say(ControlMessage.READY, self._challenge)
        elif transport.get_extra_info("sslcontext") is None:
            self._say(ControlMessage.HELLO)

    def connection_lost(self, exc: Exception | None) -> None:
        """Over: whoever waits for an answer is told."""
        self._transport = None
        self._become(State.LOST)
        for what in list(self._timers):
            self._end_bound(what)
        self._refuse(exc)
        if not self._long_answers:
            self._waiting.close()
        self._served.cancel()
        release(self._receiving)
        self._on_lost(self)

    def pause_writing(self) -> None:
        """The peer does not take what we write."""
        if not self._dialled and self._transport is not None:
            self._transport.pause_reading()
        self._watch_stall(self._taken_bytes())

    def resume_writing(self) -> None:
        """The peer takes again what we write."""
        self._end_bound("stalled")
        if not self._dialled and not self._is_closing and self.state is not State.ENDING:
            assert self._transport is not None
            self._transport.resume_reading()

    def _taken_bytes(self) -> int:
        assert self._transport is not None
        return self._written_bytes - self._transport.get_write_buffer_size()

    def _watch_stall(self, taken_before: int) -> None:
        def look() -> None:
            if self._transport is not None:
                if self._taken_bytes() <= taken_before:
                    self.drop("stalled")
                else:
                    self._watch_stall(self._taken_bytes())

        self._bound("stalled", self._bounds.stall_s, look)

    # -- reading ----------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Take in bytes, and act on every whole frame."""
        if self._incoming.unfinished:
            self._end_bound("frame-unfinished")
        try:
            for frame in self._incoming.feed_untrusted(data):
                if len(frame) > LONG_BYTES and self._dialled and is_answer(frame):
                    self._spawn(self._take_long_answer(frame))
                else:
                    self._act_on(unpack_untrusted(frame, containers_max=self._containers_max))
        except FrameError as error:
            self.drop(error.reason)
            return
        unfinished_bytes = len(self._incoming.unfinished)
        if unfinished_bytes:
            what = "frame-unfinished"
            self._bound(what, self._bounds.stall_s, partial(self.drop, what))
            if unfinished_bytes > LARGE_BYTES:
                self._on_large(self)

    async def _take_long_answer(self, frame: bytes | bytearray) -> None:
        try:
            self._act_on(await in_turns(unpack_in_steps(frame)))
        except FrameError as error:
            self.drop(error.reason)

    def _act_on(self, said: Body) -> None:
        match said:
            case [Kind.CALL, int() as call_id, str() as method, body, int() as milliseconds]:
                self._served.serve(call_id, method, body, milliseconds / 1000)
            case [Kind.ANSWER, int() as call_id, body]:
                self._waiting.resolve(call_id, body)
            case [Kind.ERROR, int() as call_id, str() as code, str() as text]:
                self._waiting.resolve(call_id, RpcError(code, text))
            case [Kind.NOTE, str() as method, body]:
                self._served.take_note(method, body)
            case [Kind.ABOUT, str() as word, str() as text]:
                self._hear(word, text)
            case _:
                raise FrameError("frame-unreadable")

    def _hear(self, word: str, text: str) -> None:
        match word:
            case ControlMessage.READY if self.state is State.GREETING:
                self._become(State.OPEN)
                self._challenge = text
                self._greeted.set_result(None)
            case ControlMessage.TOKEN:
                self._served.token = text
            case ControlMessage.SERVER if any(
                compare_digest(text.encode(errors="surrogateescape"), proof.encode())
                for proof in self._proofs(self._challenge)
            ):
                self._served.is_server = True
            case ControlMessage.REFUSED:
                # It ends up in logs.
                said = "".join(one if one.isprintable() else "?" for one in text[:REASON_SHOWN_MAX])
                self._refuse(RpcRefusedError(f'it refused us: "{said}"'))
                self._become(State.ENDING)
                self.close()
            case ControlMessage.LEAVING:
                self.leave()
            case _:
                # A hello, and what later releases may say.
                return

    def _refuse(self, why: Exception | None) -> None:
        """Whoever waits for the peer to be ready need not any more."""
        if not self._greeted.done():
            error = why or RpcRefusedError(HUNG_UP)
            self._greeted.set_exception(error)
            self._greeted.exception()  # Nobody may be waiting.
