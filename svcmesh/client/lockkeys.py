"""KV layout of locks and semaphores, compatible with Consul's own client library.

A mutex is one key that a session acquires. A semaphore is a key prefix: each contender acquires its
own key under the prefix, and the `.lock` key lists the holders and is updated by check-and-set.
"""

import json
from dataclasses import dataclass
from typing import Any, Final, Protocol

from svcmesh.client.errors import LockConflictError
from svcmesh.client.kv_entries import KvEntry, read_entries
from svcmesh.client.transport import Transport
from svcmesh.lib.golang.urls import join_key, key_path

MUTEX_FLAGS: Final = 0x2DDCCBC058A50C18
SEMAPHORE_FLAGS: Final = 0xE0F69A2BAA414DE0
LOCK_NAME: Final = ".lock"


@dataclass(frozen=True, slots=True)
class Attempt:
    """The result of one attempt to acquire a lock."""

    token: int | None
    """The fencing token if the lock was acquired, otherwise None."""
    index: int
    """Index for the next blocking query. If 0, retry after a pause, as for a lock delay."""


class LockKeys(Protocol):
    """The KV operations that implement one type of lock: a mutex or a semaphore."""

    @property
    def path(self) -> str:
        """The lock's KV key, as shown in messages."""

    @property
    def behavior(self) -> str:
        """What happens to the session's keys when it is invalidated: `release` or `delete`."""

    async def attempt(self, session: str) -> Attempt:
        """Try once to acquire the lock. This is safe if `session` already holds it.

        Raises:
            ClientError: A request failed, so the lock may or may not have been acquired.
        """

    async def holds(self, session: str, index: int, *, wait_s: float) -> tuple[bool, int]:
        """Return whether `session` holds the lock, and the index for the next call.

        Blocks until the KV index exceeds `index` or `wait_s` elapses.
        """

    async def release(self, session: str, *, removes: bool) -> bool:
        """Release the lock. Return True if its key was deleted.

        The key is deleted only if `removes` is true and no other session holds the lock.
        """

    def use_transport(self, transport: Transport) -> None:
        """Send all further requests through `transport`."""


class Kv:
    """The KV store requests that locks use."""

    def __init__(self, transport: Transport, *, timeout_s: float) -> None:
        self._transport, self._timeout_s = transport, timeout_s

    def use_transport(self, transport: Transport) -> None:
        self._transport = transport

    async def read(
        self, key: str, *, recurse: bool = False, index: int = 0, wait_s: float = 0.0
    ) -> tuple[list[KvEntry], int]:
        """Return the entries at `key` and the KV index, or `([], 0)` if there are none.

        The read is consistent. A nonzero `index` makes it a blocking query.
        """
        query: list[tuple[str, str]] = [("consistent", "")]
        if recurse:
            # `exact` returns key names unmodified, so that callers can look up their own key.
            query += [("recurse", ""), ("exact", "")]
        timeout_s = self._timeout_s
        if index:
            query += [("index", str(index)), ("wait", f"{wait_s:.3f}s")]
            # The agent adds up to 1/16 of the wait time as jitter.
            timeout_s += wait_s * 17 / 16
        response = await self._transport.get(
            key_path(key), query, timeout_s=timeout_s, missing_ok=True
        )
        if response.value is None:
            return [], 0
        return list(read_entries(response.value)), response.index

    async def put(self, key: str, value: bytes, *query: tuple[str, str]) -> bool:
        """Write a key. Return False if a `cas`, `acquire` or `release` condition failed."""
        return bool(
            await self._transport.send(
                "PUT", key_path(key), query, value, timeout_s=self._timeout_s
            )
        )

    async def delete(self, key: str, *query: tuple[str, str]) -> bool:
        """Delete a key. Return False if a `cas` condition failed."""
        return bool(
            await self._transport.send("DELETE", key_path(key), query, timeout_s=self._timeout_s)
        )


class MutexKey:
    """A mutual exclusion lock, stored in one KV key that a session acquires."""

    behavior = "release"

    def __init__(self, kv: Kv, key: str, value: bytes = b"") -> None:
        self.path = key
        self._kv, self._value = kv, value

    def use_transport(self, transport: Transport) -> None:
        self._kv.use_transport(transport)

    async def attempt(self, session: str) -> Attempt:
        """Try once to acquire the key for `session`.

        Raises:
            LockConflictError: The key exists and is not marked as a lock.
        """
        entries, index = await self._kv.read(self.path)
        held_by = _session(entries)
        if entries and entries[0].flags != MUTEX_FLAGS:
            raise LockConflictError(f"{self.path}: the key does not belong to a lock")
        if held_by and held_by != session:
            return Attempt(None, index)
        acquire = ("acquire", session), ("flags", str(MUTEX_FLAGS))
        if held_by != session and not await self._kv.put(self.path, self._value, *acquire):
            # Another session won, or a lock delay is in effect. The next attempt shows which.
            return Attempt(None, 0)
        entries, index = await self._kv.read(self.path)
        if _session(entries) != session:
            return Attempt(None, 0)
        # The modify index is store-wide, so it increases even if the key was deleted in between.
        return Attempt(entries[0].modify_index, index)

    async def holds(self, session: str, index: int, *, wait_s: float) -> tuple[bool, int]:
        """Return whether `session` holds the key, and the index for the next blocking query."""
        entries, index = await self._kv.read(self.path, index=index, wait_s=wait_s)
        return _session(entries) == session, index

    async def release(self, session: str, *, removes: bool) -> bool:
        """Release the key. With `removes`, delete it if still free and return True if deleted."""
        await self._kv.put(
            self.path, self._value, ("release", session), ("flags", str(MUTEX_FLAGS))
        )
        if not removes:
            return False
        entries, _ = await self._kv.read(self.path)
        if not entries or _session(entries):
            return False
        return await self._kv.delete(self.path, ("cas", str(entries[0].modify_index)))


class SemaphoreKeys:
    """A semaphore with at most `limit` holders, stored under a KV prefix."""

    behavior = "delete"

    def __init__(self, kv: Kv, prefix: str, limit: int, value: bytes = b"") -> None:
        self.path = join_key(prefix, LOCK_NAME)
        self._prefix = self.path.removesuffix(LOCK_NAME)
        self._kv, self._limit, self._value = kv, limit, value

    def use_transport(self, transport: Transport) -> None:
        self._kv.use_transport(transport)

    async def attempt(self, session: str) -> Attempt:
        """Create the session's contender key, then join the holders if a slot is free.

        Raises:
            LockConflictError: The `.lock` key is not a semaphore, or has a different limit.
        """
        contender_key = f"{self._prefix}{session}"
        by_key, index = await self._read()
        if contender_key not in by_key:
            acquire = ("acquire", session), ("flags", str(SEMAPHORE_FLAGS))
            if not await self._kv.put(contender_key, self._value, *acquire):
                return Attempt(None, 0)
            by_key, index = await self._read()
        is_written = False
        # If another contender's write comes first, a slot may still be free, so look again.
        while True:
            holders, modify_index = self._holders(by_key)
            if session in holders or is_written:
                break
            if len(holders) >= self._limit:
                return Attempt(None, index)
            is_written = await self._write(sorted([*holders, session]), modify_index)
            by_key, index = await self._read()
        return Attempt(modify_index if session in holders else None, index)

    async def holds(self, session: str, index: int, *, wait_s: float) -> tuple[bool, int]:
        """Return whether `session` holds a slot, and the index for the next blocking query."""
        by_key, index = await self._read(index=index, wait_s=wait_s)
        holders, _ = self._holders(by_key)
        return session in holders, index

    async def release(self, session: str, *, removes: bool) -> bool:
        """Give up the session's slot and delete its contender key.

        If `removes` is true and no holders remain, also delete the `.lock` key. Return True if that
        key was deleted.
        """
        while True:
            by_key, _ = await self._read()
            holders, modify_index = self._holders(by_key)
            if session not in holders or await self._write(
                [holder for holder in holders if holder != session], modify_index
            ):
                break
        await self._kv.delete(f"{self._prefix}{session}")
        if not removes:
            return False
        by_key, _ = await self._read()
        holders, modify_index = self._holders(by_key)
        if not modify_index or holders:
            return False
        return await self._kv.delete(self.path, ("cas", str(modify_index)))

    async def _read(self, *, index: int = 0, wait_s: float = 0.0) -> tuple[dict[str, KvEntry], int]:
        """Return the entries under the prefix by key, and the KV index."""
        entries, index = await self._kv.read(self._prefix, recurse=True, index=index, wait_s=wait_s)
        return {entry.key: entry for entry in entries}, index

    async def _write(self, holders: list[str], modify_index: int) -> bool:
        content = {"Limit": self._limit, "Holders": dict.fromkeys(holders, True)}
        value = json.dumps(content).encode()
        return await self._kv.put(
            self.path, value, ("cas", str(modify_index)), ("flags", str(SEMAPHORE_FLAGS))
        )

    def _holders(self, by_key: dict[str, KvEntry]) -> tuple[list[str], int]:
        """Return the holders with live sessions, and the `.lock` modify index (0 if absent)."""
        entry = by_key.get(self.path)
        if entry is None:
            return [], 0
        if entry.flags != SEMAPHORE_FLAGS:
            raise LockConflictError(f"{self.path}: the key does not belong to a semaphore")
        content = _decoded(entry)
        if content["Limit"] != self._limit:
            raise LockConflictError(
                f"{self.path}: the semaphore's limit is {content['Limit']}, not {self._limit}"
            )
        alive = {
            contender.session
            for key, contender in by_key.items()
            if contender.session and key == f"{self._prefix}{contender.session}"
        }
        return [holder for holder in content["Holders"] if holder in alive], entry.modify_index


def _decoded(entry: KvEntry) -> dict[str, Any]:
    try:
        content = json.loads(entry.value)
        return {"Limit": int(content["Limit"]), "Holders": list(content["Holders"] or ())}
    except (ValueError, TypeError, KeyError) as error:
        raise LockConflictError(
            f"{entry.key}: value is not a list of semaphore holders: {error!r}"
        ) from error


def _session(entries: list[KvEntry]) -> str:
    return entries[0].session if entries else ""
