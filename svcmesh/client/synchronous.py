"""The client for threads: the asyncio client, on an event loop of its own in one thread.

However many watches and pickers there are, it is one thread. Every method may be called from any
thread; iterators and registrations are for one thread at a time, pickers for all.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, suppress
from functools import wraps
from inspect import signature
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from svcmesh.client.asynchronous import AsyncClient, ClientConfig
from svcmesh.client.errors import ClientClosedError, DeadlineExceededError
from svcmesh.client.instances import HealthStatus, Instance, ServiceQuery
from svcmesh.client.locks import Lock
from svcmesh.client.picking import Picker
from svcmesh.client.registrations import ServiceRegistration
from svcmesh.client.watches import ServiceWatch
from svcmesh.net.api_connection import TlsFiles

T = TypeVar("T")
M = TypeVar("M")
P = ParamSpec("P")


class HeldLock:
    """A lock in hand; see `Lock`. Its properties may be read by any thread."""

    def __init__(self, loop_thread: "LoopThread", lock: Lock) -> None:
        self._loop_thread, self._lock = loop_thread, lock

    @property
    def key(self) -> str:
        """Where the lock is."""
        return self._lock.key

    @property
    def token(self) -> int:
        """The fencing token: larger for every later holder.

        Raises:
            LockLostError: The lock is not held.
        """
        return self._lock.token

    @property
    def is_held(self) -> bool:
        """Whether nobody else can have the lock at this moment."""
        return self._lock.is_held

    @property
    def failure(self) -> Exception | None:
        """Why the agent was not reached last time; None while all is well."""
        return self._lock.failure

    def remaining_s(self) -> float:
        """For how long nobody else can have the lock, whatever happens; 0 when it is not held."""
        return self._lock.remaining_s()

    def check(self) -> None:
        """Do nothing while the lock is held.

        Raises:
            LockLostError: It is not.
        """
        self._lock.check()

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until the lock is lost; false when the time is over first.

        Raises:
            ClientClosedError: The client is closed meanwhile.
        """
        return self._loop_thread.run(self._wait_lost(timeout_s))

    async def _wait_lost(self, timeout_s: float | None) -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                await self._lock.lost.wait()
        except TimeoutError:
            return False
        return True


class Watch:
    """An iterator over the instances of a service; see `ServiceWatch`."""

    def __init__(self, loop_thread: "LoopThread", watch: ServiceWatch) -> None:
        self._loop_thread, self._watch = loop_thread, watch

    @property
    def failure(self) -> Exception | None:
        """Why there was no answer last time; None while all is well."""
        return self._watch.failure

    def __iter__(self) -> Iterator[tuple[Instance, ...]]:
        return self

    def __next__(self) -> tuple[Instance, ...]:
        """Wait for instances other than the last ones.

        Raises:
            RequestRefusedError: The question is wrong, and would be for ever.
            StopIteration: The client is closed.
        """
        try:
            return self._loop_thread.run(self._next(None))
        except (StopAsyncIteration, ClientClosedError):
            raise StopIteration from None

    def next(self, *, timeout_s: float) -> tuple[Instance, ...]:
        """Do the same, within a time.

        Raises:
            DeadlineExceededError: Nothing has changed.
            ClientError: The question is wrong, or the client closed.
        """
        return self._loop_thread.run(self._next(timeout_s))

    async def _next(self, timeout_s: float | None) -> tuple[Instance, ...]:
        try:
            async with asyncio.timeout(timeout_s):
                return await anext(self._watch)
        except StopAsyncIteration:
            raise ClientClosedError("the client is closed") from None
        except TimeoutError:
            raise DeadlineExceededError(f"no change within {timeout_s} s") from self.failure


class RegisteredService:
    """A registration under way; see `ServiceRegistration`."""

    def __init__(self, loop_thread: "LoopThread", kept: ServiceRegistration) -> None:
        self._loop_thread, self._kept = loop_thread, kept

    @property
    def is_registered(self) -> bool:
        """Whether the agent has it, as far as is known."""
        return self._kept.is_registered

    @property
    def failure(self) -> Exception | None:
        """Why the agent could not be told last time; None while all is well."""
        return self._kept.failure

    def set_status(self, status: HealthStatus, output: str = "") -> None:
        """Say how the service is from now on; the agent is told at once, or when it is back.

        Raises:
            ValueError: The registration has no TTL, or `status` is not for services to say.
        """
        self._loop_thread.run(self._kept.set_status(status, output))


class LoopThread:
    """An event loop in a thread, started with the first call and ended by `close`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._is_closed = False

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine there and wait for it; an interrupt of this thread cancels it.

        Raises:
            ClientClosedError: The thread was ended before or meanwhile.
        """
        try:
            loop = self._running_loop()
        except ClientClosedError:
            work.close()
            raise
        future = asyncio.run_coroutine_threadsafe(work, loop)
        try:
            return future.result()
        except CancelledError:
            raise ClientClosedError("the client was closed during the call") from None
        except BaseException:
            future.cancel()
            raise

    @contextmanager
    def entered(self, context: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Enter an asynchronous context there for as long as this one lasts."""
        value = self.run(_enter(context))
        try:
            yield value
        except BaseException as error:
            # Closing the client has ended it as well.
            with suppress(ClientClosedError):
                self.run(_leave(context, error))
            raise
        with suppress(ClientClosedError):
            self.run(_leave(context, None))

    def close(self, last: Coroutine[Any, Any, None]) -> None:
        """Run `last`, cancel whatever else runs, and end the thread."""
        with self._lock:
            was_closed, self._is_closed = self._is_closed, True
            loop, thread = self._loop, self._thread
        if was_closed or loop is None or thread is None:
            last.close()
            return
        asyncio.run_coroutine_threadsafe(last, loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._is_closed:
                raise ClientClosedError("the client is closed")
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(
                    target=_run_loop, args=(self._loop,), name="svcmesh client", daemon=True
                )
                self._thread.start()
            return self._loop


def _waits(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["Client", P], T]:
    """The method of `AsyncClient`, which is waited for."""

    @wraps(method)
    def call(self: "Client", *args: P.args, **named: P.kwargs) -> T:
        return self._loop_thread.run(method(self._client, *args, **named))

    return call  # type: ignore[return-value]  # nobody gives `self` by name


def _enters(
    method: Callable[Concatenate[AsyncClient, P], AbstractAsyncContextManager[T]],
    give: Callable[[LoopThread, T], M],
    kind: type[M],
) -> Callable[Concatenate["Client", P], AbstractContextManager[M]]:
    """The method of `AsyncClient`, whose context gives what `give` makes of its value."""

    @wraps(method)
    @contextmanager
    def enter(self: "Client", *args: P.args, **named: P.kwargs) -> Iterator[M]:
        with self._loop_thread.entered(method(self._client, *args, **named)) as value:
            yield give(self._loop_thread, value)

    shown = signature(method).replace(return_annotation=AbstractContextManager[kind])  # type: ignore[valid-type]  # as `help` has it
    vars(enter)["__signature__"] = shown
    return enter  # type: ignore[return-value]  # as above


class Client:
    """Talks to one agent, usually the one on this host. A context manager.

    After a fork, the child needs a client of its own: threads do not survive it.
    """

    def __init__(
        self,
        address: str | None = None,
        *,
        token: str | None = None,
        tls: TlsFiles = TlsFiles(),
        config: ClientConfig = ClientConfig(),
    ) -> None:
        """Take `host:port`, `http(s)://host:port` or `unix:///path`, or what the environment says.

        Raises:
            AccessError: The address has no meaning, or a file cannot be read.
        """
        self._client = AsyncClient(address, token=token, tls=tls, config=config)
        self._loop_thread = LoopThread()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    def close(self) -> None:
        """Close every connection and end the thread; calls under way in other threads end too."""
        self._loop_thread.close(self._client.close())

    def watch(self, service: str | ServiceQuery) -> Watch:
        """Iterate over the instances of a service: now, and whenever they change."""
        return Watch(self._loop_thread, self._client.watch(service))

    services = _waits(AsyncClient.services)
    instances = _waits(AsyncClient.instances)
    execute = _waits(AsyncClient.execute)
    deregister = _waits(AsyncClient.deregister)
    picker = _enters(AsyncClient.picker, lambda _, picker: picker, Picker)
    register = _enters(AsyncClient.register, RegisteredService, RegisteredService)
    lock = _enters(AsyncClient.lock, HeldLock, HeldLock)
    semaphore = _enters(AsyncClient.semaphore, HeldLock, HeldLock)


async def _enter(context: AbstractAsyncContextManager[T]) -> T:
    return await context.__aenter__()


async def _leave(context: AbstractAsyncContextManager[Any], error: BaseException | None) -> None:
    # The caller raises it again, so that a context could not swallow it. Ours never do.
    kind = None if error is None else type(error)
    await context.__aexit__(kind, error, None)


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    # It cancels what is left at the end.
    with asyncio.Runner(loop_factory=lambda: loop):
        loop.run_forever()
