"""Resolves join targets and collects the result of each push/pull (8.7)."""

import asyncio
import socket
import threading
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, Final, TypeVar

from gossip.driver.sockets import AddressFamily
from gossip.swim.effects import PushPullFinished
from gossip.targets import TargetError, split_target
from gossip.types import Address

STAGGER_S: Final = 0.5
"""Maximum wait for one join attempt before the next one starts in parallel."""
ERROR_CHARACTERS_MAX: Final = 512
T = TypeVar("T")
_ABORTED: Final = "this member was closed"

Failure = tuple[str, str]
"""The IP address (or the target, if it did not resolve) and the error message."""


@dataclass(frozen=True, slots=True)
class JoinResult:
    """The result of `Gossip.join`."""

    contacted: int
    """Number of addresses with which the push/pull succeeded."""
    errors: tuple[Failure, ...]


class Joins:
    """Runs joins. `open_stream` starts one push/pull and returns its stream ID.

    Invariant: `_pending` holds exactly the push/pulls that a caller is waiting for.
    """

    def __init__(
        self,
        open_stream: Callable[[Address, bool], int],
        family: AddressFamily,
        *,
        default_port: int,
        lookup_timeout_s: float,
    ) -> None:
        self._open_stream, self._family = open_stream, family
        self._default_port, self._lookup_timeout_s = default_port, lookup_timeout_s
        self._loop = asyncio.get_running_loop()
        self._pending: dict[int, asyncio.Future[str | None]] = {}
        self._details: dict[int, str] = {}
        self._is_aborted = False

    async def join(self, targets: Sequence[str], *, replay: bool) -> JoinResult:
        """Run a push/pull with every address of every target.

        Addresses are contacted in order, so that each receives the state learned from earlier ones.
        If one takes longer than `STAGGER_S`, the next starts in parallel.

        Raises:
            StateError: The local member is leaving or has left.
        """
        results = await _staggered([self._join_target(target, replay=replay) for target in targets])
        errors = tuple(failure for _, failures in results for failure in failures)
        return JoinResult(sum(contacted for contacted, _ in results), errors)

    def record_failure(self, stream_id: int, text: str) -> None:
        """Store a join's readable error message, since the state machine reports only a code."""
        if stream_id in self._pending:
            self._details[stream_id] = text

    def finish(self, outcome: PushPullFinished) -> None:
        """Complete the join attempt that is waiting for this push/pull, if any."""
        detail = self._details.pop(outcome.stream_id, outcome.error)
        waiting = self._pending.get(outcome.stream_id)
        if waiting is not None and not waiting.done():
            waiting.set_result(None if detail is None else _printable(detail))

    def abort(self) -> None:
        """Fail all pending and future join attempts."""
        self._is_aborted = True
        for waiting in self._pending.values():
            if not waiting.done():
                waiting.set_result(_ABORTED)

    async def _join_target(self, target: str, *, replay: bool) -> tuple[int, list[Failure]]:
        try:
            addresses = await resolve_target(
                target,
                default_port=self._default_port,
                family=self._family,
                timeout_s=self._lookup_timeout_s,
            )
        except TargetError as error:
            return 0, [(target, str(error))]
        outcomes = await _staggered([self._join_address(to, replay=replay) for to in addresses])
        failures = [
            (to.host, reason)
            for to, reason in zip(addresses, outcomes, strict=True)
            if reason is not None
        ]
        return len(addresses) - len(failures), failures

    async def _join_address(self, to: Address, *, replay: bool) -> str | None:
        """Run a push/pull with one address. Return the error message, or None on success."""
        if self._is_aborted:
            return _ABORTED
        stream_id = self._open_stream(to, replay)
        waiting: asyncio.Future[str | None] = self._loop.create_future()
        self._pending[stream_id] = waiting
        try:
            return await waiting
        finally:
            del self._pending[stream_id]


def _printable(text: str) -> str:
    """Truncate an untrusted error message and replace its unprintable characters."""
    return "".join(c if c.isprintable() else "?" for c in text[:ERROR_CHARACTERS_MAX])


async def _staggered(coroutines: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """Run coroutines in order, starting the next early if one takes over `STAGGER_S`."""
    tasks: list[asyncio.Task[T]] = []
    try:
        for coroutine in coroutines:
            tasks.append(asyncio.create_task(coroutine))
            await asyncio.wait(tasks[-1:], timeout=STAGGER_S)
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        for coroutine in coroutines[len(tasks) :]:
            coroutine.close()


async def resolve_target(
    target: str, *, default_port: int, family: AddressFamily, timeout_s: float
) -> list[Address]:
    """Resolve a join target to its addresses, in the resolver's order.

    Raises:
        TargetError: The target is invalid, does not resolve, or has no address in `family`.
    """
    host, port = split_target(target, default_port=default_port)
    try:
        return [_reachable(Address(str(ip_address(host)), port), family)]
    except TargetError:
        raise
    except ValueError:
        pass  # a name, not an address
    try:
        async with asyncio.timeout(timeout_s):
            found = await _look_up(host, port)
    except TimeoutError as error:
        raise TargetError(f"lookup {host}: i/o timeout") from error
    except (OSError, UnicodeError) as error:
        raise TargetError(f"lookup {host}: no such host") from error
    addresses = dict.fromkeys(Address(str(sockaddr[0]), port) for *_, sockaddr in found)
    reachable = [address for address in addresses if family.reaches(address.host)]
    if not reachable:
        raise TargetError(f"lookup {host}: no suitable address")
    return reachable


def _look_up(host: str, port: int) -> asyncio.Future[list[Any]]:
    """Return a future for the result of `getaddrinfo`, which runs in a daemon thread.

    A blocked lookup cannot be canceled. In the event loop's executor it would hold up other work
    and prevent the process from exiting.
    """
    loop = asyncio.get_running_loop()
    found: asyncio.Future[list[Any]] = loop.create_future()

    def complete(result: list[Any] | OSError | UnicodeError) -> None:
        if found.done():
            return  # the caller timed out or was canceled
        if isinstance(result, list):
            found.set_result(result)
        else:
            found.set_exception(result)

    def work() -> None:
        result: list[Any] | OSError | UnicodeError
        try:
            result = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            result = error
        with suppress(RuntimeError):  # the loop was closed in the meantime
            loop.call_soon_threadsafe(complete, result)

    threading.Thread(target=work, name="resolver", daemon=True).start()
    return found


def _reachable(address: Address, family: AddressFamily) -> Address:
    if not family.reaches(address.host):
        raise TargetError(f"dial tcp {address}: no suitable address family")
    return address
