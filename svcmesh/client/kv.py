"""The KV store for asyncio. `synchronous.py` derives the blocking version from it.

Redirects are not followed, because Consul redirects a key like `a//b` or `a/../b` to another key.
"""

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Final

from svcmesh.client import arguments
from svcmesh.client.errors import InvalidResponseError, OutcomeUnknownError, RequestRefusedError
from svcmesh.client.kv_entries import (
    KvEntry,
    KvOp,
    checked_key,
    checked_prefix,
    read_entries,
    read_transaction,
    transaction_body,
)
from svcmesh.client.transport import NOT_FOUND, JsonResponse, Transport
from svcmesh.client.watches import AsyncWatch, BlockingQuery, WatchConfig
from svcmesh.lib.golang.urls import key_path

CONFLICT: Final = 409

_RECURSE: Final = (("recurse", ""), ("exact", ""))
"""With `exact`, svcmesh keeps key names distinct that are not valid UTF-8. Consul ignores it."""


class AsyncKvStore:
    """The KV store of the agent's datacenter, available as `AsyncClient.kv`.

    Every request can raise `ClientError`. A write is sent at most once. If it raises
    `OutcomeUnknownError`, it may have been applied, or may still be. After `AgentUnreachableError`
    or `RequestRefusedError`, it was not applied.
    """

    def __init__(
        self, transport: Transport, watch: WatchConfig, *, timeout_s: float, rng: Random
    ) -> None:
        self._transport, self._watch_config = transport, watch
        self._timeout_s, self._rng = timeout_s, rng

    async def get(self, key: str, *, timeout_s: float | None = None) -> KvEntry | None:
        """Return the entry of a key, or None if the key does not exist."""
        return _single(await self._read(checked_key(key), (), timeout_s))

    async def list(
        self, prefix: str = "", *, timeout_s: float | None = None
    ) -> tuple[KvEntry, ...]:
        """Return the entries whose keys start with `prefix`, sorted by key."""
        return _entries(await self._read(checked_prefix(prefix), _RECURSE, timeout_s))

    async def put(
        self,
        key: str,
        value: bytes | str,
        *,
        flags: int = 0,
        cas: int | None = None,
        timeout_s: float | None = None,
    ) -> bool:
        """Write a key. Return False if the `cas` condition failed, and True otherwise.

        A string is stored as UTF-8. With `cas`, the key is written only if that is its
        `modify_index`. With `cas=0`, it is written only if it does not exist.
        """
        operation = KvOp.put(key, value, flags=flags, cas=cas)
        query = [("flags", str(operation.flags))] if operation.flags else []
        query += [] if cas is None else [("cas", str(operation.index))]
        return await self._write("PUT", operation, query, timeout_s)

    async def delete(
        self, key: str, *, cas: int | None = None, timeout_s: float | None = None
    ) -> bool:
        """Delete a key if it exists. Return False if it has a `modify_index` other than `cas`."""
        operation = KvOp.delete(key, cas=cas)
        query = [] if cas is None else [("cas", str(operation.index))]
        return await self._write("DELETE", operation, query, timeout_s)

    async def delete_prefix(self, prefix: str, *, timeout_s: float | None = None) -> None:
        """Delete all keys that start with `prefix`, which must not be empty."""
        await self._write("DELETE", KvOp.delete_prefix(prefix), [("recurse", "")], timeout_s)

    async def transaction(
        self, operations: Iterable[KvOp], *, timeout_s: float | None = None
    ) -> dict[str, KvEntry]:
        """Apply all operations atomically. Return the entries of `get` and `put` by key.

        Raises:
            TransactionError: An operation failed, so none was applied.
        """
        steps = arguments.one_or_many("operations", operations, KvOp)
        timeout_s = arguments.timeout(timeout_s, self._timeout_s)
        if not steps:
            return {}
        is_write = any(step.is_write for step in steps)
        send = self._transport.send_once if is_write else self._transport.send
        body = transaction_body(steps)
        response = await send("PUT", "/v1/txn", (), body, timeout_s=timeout_s, accept=CONFLICT)
        try:
            return read_transaction(steps, response)
        except InvalidResponseError as error:
            if is_write:
                raise OutcomeUnknownError(error) from error
            raise

    def watch(self, key: str) -> AsyncWatch[KvEntry | None]:
        """Return an iterator that yields a key's entry now and after each change.

        It yields None while the key does not exist.
        """
        return self._watch(checked_key(key), (), _single, f"key {key}")

    def watch_prefix(self, prefix: str) -> AsyncWatch[tuple[KvEntry, ...]]:
        """Return an iterator that yields all entries under a prefix now and after each change."""
        return self._watch(checked_prefix(prefix), _RECURSE, _entries, f"key prefix {prefix}")

    async def _read(
        self, key: str, query: Sequence[tuple[str, str]], timeout_s: float | None
    ) -> JsonResponse:
        timeout_s = arguments.timeout(timeout_s, self._timeout_s)
        return await self._transport.get(
            key_path(key), query, timeout_s=timeout_s, missing_ok=True, follows_redirects=False
        )

    async def _write(
        self,
        method: str,
        operation: KvOp,
        query: Sequence[tuple[str, str]],
        timeout_s: float | None,
    ) -> bool:
        timeout_s = arguments.timeout(timeout_s, self._timeout_s)
        result = await self._transport.send_once(
            method, key_path(operation.key), query, operation.value, timeout_s=timeout_s
        )
        if not isinstance(result, bool):
            raise OutcomeUnknownError("agent response is neither true nor false")
        return result

    def _watch[T](
        self,
        key: str,
        query: Sequence[tuple[str, str]],
        read: Callable[[JsonResponse], T],
        subject: str,
    ) -> AsyncWatch[T]:
        blocking_query = BlockingQuery(
            self._transport,
            key_path(key),
            query,
            read,
            self._watch_config,
            call_timeout_s=self._timeout_s,
            rng=self._rng,
            follows_redirects=False,
        )
        return AsyncWatch(blocking_query, subject)


def _entries(response: JsonResponse) -> tuple[KvEntry, ...]:
    if response.value is not None:
        return read_entries(response.value)
    if not response.index:
        # An agent sends an index even for a missing key, so this 404 is from another server.
        raise RequestRefusedError(NOT_FOUND, "the response is not from an agent; check the address")
    return ()


def _single(response: JsonResponse) -> KvEntry | None:
    return next(iter(_entries(response)), None)
