"""KV clients for `raft_chaos.py` that record each operation with its times and result.

Each request goes to a random server. A request counts as rejected only if it certainly had no
effect. After any other failure, the outcome of a write is unknown.
"""

import asyncio
import base64
import contextlib
import json
import time
from collections import Counter
from dataclasses import dataclass, field
from random import Random

import aiohttp

from svcmesh.client import AsyncClient, ClientError, LockConfig
from tests.svcmesh.raft.linearizability import Operation

ANSWER_TIMEOUT_S = 12.0
KEYS = 6
WINDOW_S = 5.0
"""Clients switch to new keys after this many seconds, which keeps each key's history short."""
TTL_S = 10.0
HELD_S = 0.3
RAW_LOCK, CLIENT_LOCK = "chaos-lock", "chaos-client-lock"
CLIENT_WAIT_S = 5.0


class RejectedError(Exception):
    """The request failed and certainly had no effect."""


class UnknownOutcomeError(Exception):
    """The request failed, but may have taken effect."""


@dataclass
class Hold:
    """An interval during which a client certainly held a lock."""

    lock: str
    client: int
    fence: int
    begins_at: float
    ends_at: float


@dataclass
class Record:
    """The observations of all clients."""

    operations: list[Operation] = field(default_factory=list)
    holds: list[Hold] = field(default_factory=list)
    stolen: list[str] = field(default_factory=list)
    """Descriptions of locks that a client lost before its session's TTL expired."""
    acknowledged: list[tuple[str, float]] = field(default_factory=list)
    """Acknowledged writes of keys that are written only once, as (key, send time)."""
    written_at: list[tuple[float, float]] = field(default_factory=list)
    """The send and return times of every acknowledged write."""
    outcomes: Counter[str] = field(default_factory=Counter)
    longest_s: float = 0.0
    """The longest duration of any request, in seconds."""
    next_value: int = 0


class Client:
    """A KV client with its own HTTP connections."""

    def __init__(self, number: int, addresses: list[str], record: Record, seed: int) -> None:
        self.number, self.record = number, record
        self._addresses, self._rng = addresses, Random(seed * 1000 + number)
        self._began_at = time.monotonic()
        self._http = aiohttp.ClientSession(
            timeout=aiohttp.ClientTimeout(total=ANSWER_TIMEOUT_S, connect=1.0)
        )
        # Otherwise aiohttp retries a PUT whose connection closed and reports only the retry.
        self._http._retry_connection = False

    async def close(self) -> None:
        await self._http.close()

    async def run(self, ends_at: float, pause_s: float) -> None:
        """Run random reads and writes until the monotonic time `ends_at`."""
        while time.monotonic() < ends_at:
            chosen = self._rng.random()
            window = int((time.monotonic() - self._began_at) / WINDOW_S)
            key = f"chaos/{window}/{self._rng.randrange(KEYS)}"
            if chosen < 0.35:
                await self.put(key)
            elif chosen < 0.55:
                await self.compare(key)
            elif chosen < 0.75:
                await self.get(key, "consistent")
            elif chosen < 0.9:
                await self.get(key, "")
            else:
                await self.add()
            await asyncio.sleep(pause_s * self._rng.random() * 2)

    async def run_probe(self, ends_at: float) -> None:
        """Write continuously, to detect when writes succeed again after a fault.

        A probe client has only one server address. The other clients choose servers at random, so
        they all end up blocked on a paused server.
        """
        while time.monotonic() < ends_at:
            await self.add()
            await asyncio.sleep(0.05)

    async def run_lock(self, ends_at: float) -> None:
        """Repeatedly acquire and release a lock with raw HTTP requests until `ends_at`."""
        while time.monotonic() < ends_at:
            await asyncio.sleep(0.05)
            session = ""
            try:
                began_at = time.monotonic()
                session = await self._make_session()
                await self._lock_with(session, began_at, ends_at)
            except RejectedError, UnknownOutcomeError:
                # An in-flight release could undo a later acquisition by the same session, so
                # destroy the session and use a new one.
                await self._destroy_session(session)

    async def run_client_lock(self, ends_at: float) -> None:
        """Repeatedly acquire and release a lock with the client library until `ends_at`."""
        config = LockConfig(ttl_s=TTL_S, lock_delay_s=0.0)
        while time.monotonic() < ends_at:
            await asyncio.sleep(0.05 * self._rng.random())
            async with AsyncClient(f"{self._rng.choice(self._addresses)}:8500") as client:
                with contextlib.suppress(ClientError):
                    async with client.lock(
                        CLIENT_LOCK, config=config, wait_s=CLIENT_WAIT_S
                    ) as lock:
                        begins_at = held_at = time.monotonic()
                        hold = Hold(CLIENT_LOCK, self.number, lock.token, begins_at, begins_at)
                        self.record.holds.append(hold)
                        leaves_at = begins_at + HELD_S * self._rng.random()
                        while lock.is_held and held_at < leaves_at:
                            hold.ends_at = held_at
                            await asyncio.sleep(0.01)
                            held_at = time.monotonic()

    async def _lock_with(self, session: str, renewed_at: float, ends_at: float) -> None:
        while time.monotonic() < ends_at:
            await asyncio.sleep(0.05 * self._rng.random())
            now = time.monotonic()
            if now - renewed_at > TTL_S / 3:
                if await self._request("PUT", f"/v1/session/renew/{session}") is None:
                    raise RejectedError("the session has expired")
                renewed_at = now
            acquired = await self._request("PUT", f"/v1/kv/{RAW_LOCK}?acquire={session}", b"x")
            if acquired is not True:
                continue
            acquired_at = time.monotonic()
            entry = await self._read(RAW_LOCK, "consistent")
            if time.monotonic() >= renewed_at + TTL_S:
                raise UnknownOutcomeError("the session may have expired")
            if entry.get("Session") != session:
                self.record.stolen.append(f"client {self.number}, session {session}: {entry}")
                raise RejectedError("another session holds the lock")
            await asyncio.sleep(HELD_S * self._rng.random())
            ends = min(time.monotonic(), renewed_at + TTL_S)
            fence = int(str(entry["LockIndex"]))
            self.record.holds.append(Hold(RAW_LOCK, self.number, fence, acquired_at, ends))
            await self._request("PUT", f"/v1/kv/{RAW_LOCK}?release={session}", b"x")

    # -- operations -----------------------------------------------------------------------------

    async def put(self, key: str) -> None:
        """Write a new value."""
        value = self._new_value()
        await self._record_write("put", key, (value,), f"/v1/kv/{key}", value)

    async def compare(self, key: str) -> None:
        """Read `key`, then write a new value with check-and-set."""
        try:
            seen = await self._read(key, "consistent")
        except RejectedError, UnknownOutcomeError:
            return
        value = self._new_value()
        index = seen.get("ModifyIndex", 0)
        await self._record_write(
            "cas", key, (_value(seen), value), f"/v1/kv/{key}?cas={index}", value
        )

    async def add(self) -> None:
        """Write a new key that is never written again."""
        key = f"chaos-once/{self._new_value()}"
        asked_at = time.monotonic()
        try:
            await self._request("PUT", f"/v1/kv/{key}", b"1")
        except RejectedError, UnknownOutcomeError:
            return
        self.record.acknowledged.append((key, asked_at))
        self.record.written_at.append((asked_at, time.monotonic()))

    async def get(self, key: str, mode: str) -> None:
        """Read `key` with the consistency mode `mode`, and record the result."""
        operation = Operation(self.number, key, "get", (), time.monotonic())
        try:
            operation.result = _value(await self._read(key, mode))
        except RejectedError, UnknownOutcomeError:
            return
        operation.returned_at = time.monotonic()
        self.record.operations.append(operation)

    async def _record_write(
        self, kind: str, key: str, argument: tuple[int, ...], path: str, value: int
    ) -> None:
        operation = Operation(self.number, key, kind, argument, time.monotonic())
        self.record.operations.append(operation)
        try:
            operation.result = await self._request("PUT", path, b"%d" % value)
        except RejectedError:
            operation.is_refused = True
        except UnknownOutcomeError:
            pass
        else:
            operation.returned_at = time.monotonic()
            if operation.result is True:
                self.record.written_at.append((operation.asked_at, operation.returned_at))

    def _new_value(self) -> int:
        self.record.next_value += 1
        return self.record.next_value

    async def _make_session(self) -> str:
        # Use no health checks, so that only the TTL can invalidate the session.
        wanted = {"TTL": f"{TTL_S:.0f}s", "LockDelay": "0s", "Checks": [], "Behavior": "release"}
        made = await self._request("PUT", "/v1/session/create", json.dumps(wanted).encode())
        return str(made["ID"])

    async def _destroy_session(self, session: str) -> None:
        """Destroy a session, retrying until that succeeds or twice its TTL has passed."""
        ends_at = time.monotonic() + 2 * TTL_S
        while session and time.monotonic() < ends_at:
            with contextlib.suppress(RejectedError, UnknownOutcomeError):
                await self._request("PUT", f"/v1/session/destroy/{session}")
                return
            await asyncio.sleep(0.1)

    async def _read(self, key: str, mode: str) -> dict[str, object]:
        found = await self._request("GET", f"/v1/kv/{key}?{mode}")
        return found[0] if found else {}

    async def _request(self, method: str, path: str, body: bytes | None = None) -> object:
        address = self._rng.choice(self._addresses)
        began_at = time.monotonic()
        outcome = "unknown"
        try:
            async with self._http.request(
                method, f"http://{address}:8500{path}", data=body
            ) as response:
                content = await response.read()
                if response.status == 404:
                    outcome = "answered"
                    return None
                if response.status == 200:
                    outcome = "answered"
                    return json.loads(content) if content.strip() else None
                text = content.decode()
                if "No cluster leader" in text or "invalid session" in text:
                    outcome = "refused"
                    raise RejectedError(text)
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            outcome = "refused"
            raise RejectedError(str(error)) from error
        except (aiohttp.ClientError, TimeoutError) as error:
            raise UnknownOutcomeError(str(error)) from error
        finally:
            self.record.outcomes[f"{method} {outcome}"] += 1
            waited_s = time.monotonic() - began_at
            self.record.longest_s = max(self.record.longest_s, waited_s)
        raise UnknownOutcomeError(text)


def _value(entry: dict[str, object]) -> int:
    return int(base64.b64decode(str(entry["Value"]))) if entry else 0
