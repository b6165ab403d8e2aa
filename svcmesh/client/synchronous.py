"""The blocking client, which runs `AsyncClient` on an event loop in a background thread.

All watches and pickers of a client share that thread. Client methods can be called from any thread.
Pickers are thread-safe, but each watch or registration must be used by one thread at a time.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, suppress
from functools import wraps
from inspect import signature
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, cast

from svcmesh.client import arguments
from svcmesh.client.asynchronous import AsyncClient, ClientConfig
from svcmesh.client.errors import ClientClosedError, DeadlineExceededError
from svcmesh.client.instances import HealthStatus, Instance, ServiceQuery
from svcmesh.client.kv import AsyncKvStore
from svcmesh.client.kv_entries import KvEntry
from svcmesh.client.locks import Lock
from svcmesh.client.picking import Picker
from svcmesh.client.registrations import ServiceRegistration
from svcmesh.client.watches import AsyncWatch
from svcmesh.net.api_connection import TlsFiles

T = TypeVar("T")
M = TypeVar("M")
P = ParamSpec("P")


class HeldLock:
    """A lock acquired through `Client`. Any thread can read its properties. See also `Lock`."""

    def __init__(self, loop_thread: "LoopThread", lock: Lock) -> None:
        self._loop_thread, self._lock = loop_thread, lock

    @property
    def key(self) -> str:
        """The lock's KV key."""
        return self._lock.key

    @property
    def token(self) -> int:
        """The fencing token, which is larger for each later holder.

        Raises:
            LockLostError: The lock is not held.
        """
        return self._lock.token

    @property
    def is_held(self) -> bool:
        """Whether this client holds the lock and its lease has not expired."""
        return self._lock.is_held

    @property
    def failure(self) -> Exception | None:
        """The last request error. Reset to None by a successful lock attempt or renewal."""
        return self._lock.failure

    def remaining_s(self) -> float:
        """Return the seconds left on the lock's lease, or 0 if the lock is not held."""
        return self._lock.remaining_s()

    def check(self) -> None:
        """Raise `LockLostError` if the lock is not held."""
        self._lock.check()

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Block until the lock is lost or released and return True, or False on timeout.

        Raises:
            ClientClosedError: The client was closed before or during the wait.
        """
        return self._loop_thread.run(
            self._wait_lost(arguments.optional_deadline("timeout_s", timeout_s))
        )

    async def _wait_lost(self, timeout_s: float | None) -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                await self._lock.lost.wait()
        except TimeoutError:
            return False
        return True


class BlockingWatch(Generic[T]):
    """Blocking iterator that yields a result now and after each change; see `AsyncWatch`."""

    def __init__(self, loop_thread: "LoopThread", watch: AsyncWatch[T]) -> None:
        self._loop_thread, self._watch = loop_thread, watch

    @property
    def failure(self) -> Exception | None:
        """The error from the last request to the agent, or None if it succeeded."""
        return self._watch.failure

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        """Block until the result differs from the previous one, and return it.

        Raises:
            RequestRefusedError: The agent rejected the query with a permanent error.
            StopIteration: The client is closed.
        """
        try:
            return self._loop_thread.run(self._next(None))
        except (StopAsyncIteration, ClientClosedError):
            raise StopIteration from None

    def next(self, *, timeout_s: float) -> T:
        """Return the result once it differs from the previous one, or time out.

        Raises:
            DeadlineExceededError: Nothing changed within `timeout_s`.
            ClientError: The agent rejected the query, or the client is closed.
        """
        return self._loop_thread.run(
            self._next(arguments.optional_deadline("timeout_s", timeout_s))
        )

    async def _next(self, timeout_s: float | None) -> T:
        try:
            async with asyncio.timeout(timeout_s):
                return await anext(self._watch)
        except StopAsyncIteration:
            raise ClientClosedError("the client is closed") from None
        except TimeoutError:
            raise DeadlineExceededError(
                f"{self._watch.subject}: no change within {timeout_s} s"
            ) from self.failure


class Watch(BlockingWatch[tuple[Instance, ...]]):
    """Blocking iterator that yields a service's full list of instances after each change."""


class RegisteredService:
    """An active service registration made through `Client`. See also `ServiceRegistration`."""

    def __init__(self, loop_thread: "LoopThread", kept: ServiceRegistration) -> None:
        self._loop_thread, self._registration = loop_thread, kept

    @property
    def is_registered(self) -> bool:
        """Whether the service is registered, according to the agent's last response."""
        return self._registration.is_registered

    @property
    def failure(self) -> Exception | None:
        """The error from the last request to the agent, or None if it succeeded."""
        return self._registration.failure

    def set_status(self, status: HealthStatus | str, output: str = "") -> None:
        """Set this process's status and output for the service's TTL check.

        The check gets the worst status of the processes that share the registration. The update is
        sent in the background, immediately or once the agent is reachable.

        Raises:
            ValueError: The registration has no TTL, or `status` is unknown or `MAINTENANCE`.
        """
        self._loop_thread.run(self._registration.set_status(status, output))


class LoopThread:
    """An event loop in a background thread, started on first use and stopped by `close`.

    The thread does not exist in a forked child. There, the object behaves as if it were closed,
    and leaves the parent's connections, registrations and locks alone.
    """

    def __init__(self, owner: object = None) -> None:
        """Create the object. `owner` holds the connections that will use the loop."""
        self._owner = owner
        self._pid: int | None = None
        """The process in which the thread was started."""
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._is_closed = False

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop thread and return its result.

        Interrupting the calling thread cancels the coroutine.

        Raises:
            ClientClosedError: The loop thread was stopped before or during the call.
        """
        try:
            loop = self._running_loop()
        except ClientClosedError:
            coroutine.close()
            raise
        future = asyncio.run_coroutine_threadsafe(coroutine, loop)
        try:
            return future.result()
        except CancelledError:
            raise ClientClosedError("the client was closed during the call") from None
        except BaseException:
            future.cancel()
            raise

    @contextmanager
    def entered(self, context: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Enter an async context manager on the loop thread for the duration of a `with` block."""
        value = self.run(_enter(context))
        try:
            yield value
        except BaseException as error:
            # If the client is closed, the context's tasks have already been canceled.
            with suppress(ClientClosedError):
                self.run(_leave(context, error))
            raise
        with suppress(ClientClosedError):
            self.run(_leave(context, None))

    def close(self, last: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine `last`, cancel all other tasks, and stop the thread.

        If the thread is not running, `last` is discarded.
        """
        if self._is_inherited():
            last.close()
            return
        with self._lock:
            was_closed, self._is_closed = self._is_closed, True
            loop, thread = self._loop, self._thread
        if was_closed or loop is None or thread is None:
            last.close()
            return
        asyncio.run_coroutine_threadsafe(last, loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()

    def _is_inherited(self) -> bool:
        return self._pid not in (None, os.getpid())

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        if self._is_inherited():
            raise ClientClosedError("the client was used before a fork; create a new one")
        with self._lock:
            if self._is_closed:
                raise ClientClosedError("the client is closed")
            if self._loop is None:
                self._pid = os.getpid()
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(
                    target=_run_loop,
                    args=(self._loop, self._owner),
                    name="svcmesh client",
                    daemon=True,
                )
                self._thread.start()
            return self._loop


def _blocking_method(
    method: Callable[Concatenate[M, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["Client | KvStore", P], T]:
    """Wrap a coroutine method of `AsyncClient` or `AsyncKvStore` as a blocking method."""

    @wraps(method)
    def call(self: "Client | KvStore", *args: P.args, **named: P.kwargs) -> T:
        return self._loop_thread.run(method(cast(M, self._async), *args, **named))

    return call  # type: ignore[return-value]  # `self` is never passed by keyword


def _blocking_context(
    method: Callable[Concatenate[AsyncClient, P], AbstractAsyncContextManager[T]],
    wrap: Callable[[LoopThread, T], M],
    kind: type[M],
) -> Callable[Concatenate["Client", P], AbstractContextManager[M]]:
    """Wrap an `AsyncClient` method that returns an async context manager for use in `Client`.

    The resulting context manager yields `wrap(loop_thread, value)`, of type `kind`.
    """

    @wraps(method)
    @contextmanager
    def enter(self: "Client", *args: P.args, **kwargs: P.kwargs) -> Iterator[M]:
        with self._loop_thread.entered(method(self._async, *args, **kwargs)) as value:
            yield wrap(self._loop_thread, value)

    public_signature = signature(method).replace(return_annotation=AbstractContextManager[kind])  # type: ignore[valid-type]  # shown by `help()`
    vars(enter)["__signature__"] = public_signature
    return enter  # type: ignore[return-value]  # as above


class KvStore:
    """The KV store, available as `Client.kv`. See `AsyncKvStore` for the errors."""

    def __init__(self, loop_thread: LoopThread, store: AsyncKvStore) -> None:
        self._loop_thread, self._async = loop_thread, store

    def watch(self, key: str) -> BlockingWatch[KvEntry | None]:
        """Return an iterator that yields a key's entry, or None, now and after each change."""
        return BlockingWatch(self._loop_thread, self._async.watch(key))

    def watch_prefix(self, prefix: str) -> BlockingWatch[tuple[KvEntry, ...]]:
        """Return an iterator that yields all entries under a prefix now and after each change."""
        return BlockingWatch(self._loop_thread, self._async.watch_prefix(prefix))

    get = _blocking_method(AsyncKvStore.get)
    list = _blocking_method(AsyncKvStore.list)
    put = _blocking_method(AsyncKvStore.put)
    delete = _blocking_method(AsyncKvStore.delete)
    delete_prefix = _blocking_method(AsyncKvStore.delete_prefix)
    transaction = _blocking_method(AsyncKvStore.transaction)


class Client:
    """Blocking client for one agent, usually the local one. Use it as a context manager.

    After a fork, create a new client in the child, because the background thread does not survive.
    """

    def __init__(
        self,
        address: str | None = None,
        *,
        token: str | None = None,
        tls: TlsFiles = TlsFiles(),
        config: ClientConfig = ClientConfig(),
    ) -> None:
        """Create a client without connecting.

        `address` is `host:port`, `http(s)://host:port` or `unix:///path`. Settings that are omitted
        are read from the environment.

        Raises:
            AccessError: The address is invalid, or a token or TLS file cannot be read.
        """
        self._async = AsyncClient(address, token=token, tls=tls, config=config)
        self._loop_thread = LoopThread(self._async)
        self.kv = KvStore(self._loop_thread, self._async.kv)
        """The KV store."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections and stop the background thread.

        Calls in progress in other threads raise `ClientClosedError`.
        """
        self._loop_thread.close(self._async.close())

    def watch(self, service: str | ServiceQuery) -> Watch:
        """Return an iterator that yields a service's instances now and after each change."""
        return Watch(self._loop_thread, self._async.watch(service))

    services = _blocking_method(AsyncClient.services)
    instances = _blocking_method(AsyncClient.instances)
    execute = _blocking_method(AsyncClient.execute)
    deregister = _blocking_method(AsyncClient.deregister)
    picker = _blocking_context(AsyncClient.picker, lambda _, picker: picker, Picker)
    register = _blocking_context(AsyncClient.register, RegisteredService, RegisteredService)
    lock = _blocking_context(AsyncClient.lock, HeldLock, HeldLock)
    semaphore = _blocking_context(AsyncClient.semaphore, HeldLock, HeldLock)


async def _enter(context: AbstractAsyncContextManager[T]) -> T:
    return await context.__aenter__()


async def _leave(context: AbstractAsyncContextManager[Any], error: BaseException | None) -> None:
    # The caller re-raises, so a context cannot suppress the error. This package's never do.
    error_type = None if error is None else type(error)
    await context.__aexit__(error_type, error, None)


def _run_loop(loop: asyncio.AbstractEventLoop, _owner: object) -> None:
    # A forked child never releases this frame, so `_owner` is not finalized there. Its finalizers
    # would remove the parent's connections from the epoll instance that both processes share.
    # On exit, the runner cancels any remaining tasks.
    with asyncio.Runner(loop_factory=lambda: loop):
        loop.run_forever()
