"""Sends keyring operations to the pool, and performs those received from it (10.13)."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from gossip.driver.queries import QueryCall
from gossip.errors import DecodeError
from gossip.serf.events import KeyOperation
from gossip.serf.keys import key_text, perform
from gossip.serf.queries import QueryOptions
from gossip.types import MemberName
from gossip.wire.crypto import KEY_IN_USE, KEY_MISSING, Keyring
from gossip.wire.messages import KeyResponse
from gossip.wire.serf import decode_serf_untrusted

SaveKeys = Callable[[Sequence[bytes]], Awaitable[None]]
"""Persists a changed keyring, primary key first. Raises `OSError` on failure."""

SendKeyQuery = Callable[[KeyOperation, bytes, QueryOptions], tuple[QueryCall, set[MemberName]]]
"""Starts a key query; returns it and the members that are expected to answer."""


@dataclass(slots=True)
class KeyReport:
    """The per-member results of a keyring operation."""

    members: int
    """Number of members that were alive or leaving when the query was sent, or that responded."""
    answers: int = 0
    failures: dict[MemberName, str] = field(default_factory=dict)
    """The error message of each member on which the operation failed."""
    notes: dict[MemberName, str] = field(default_factory=dict)
    """Messages from members on which the operation succeeded, such as a truncation notice."""
    keys_of: dict[MemberName, tuple[str, ...]] = field(default_factory=dict)
    """For a list operation: each member's keys, in base64."""
    primary_keys: dict[str, int] = field(default_factory=dict)
    """For a list operation: how many members use each key as their primary key."""
    unanswered: tuple[MemberName, ...] = ()
    """The members that did not answer in time, sorted by name."""

    @property
    def keys(self) -> dict[str, int]:
        """For a list operation: how many members have each key installed."""
        return Counter(key for keys in self.keys_of.values() for key in keys)

    @property
    def silent(self) -> int:
        """The number of members that did not respond in time."""
        return max(0, self.members - self.answers)

    @property
    def is_complete(self) -> bool:
        """Whether the operation succeeded on every member."""
        return not self.failures and self.answers >= self.members

    def lacking(self, key: bytes) -> list[MemberName]:
        """Return the members that listed their keys, without truncation, and do not have `key`."""
        text = key_text(key)
        return [
            member
            for member, keys in self.keys_of.items()
            if text not in keys and member not in self.notes
        ]

    def take_untrusted(self, member: MemberName, payload: bytes) -> None:
        """Add one member's encoded response to the report."""
        self.answers += 1
        try:
            response = decode_serf_untrusted(payload)
        except DecodeError as error:
            self.failures[member] = f"cannot decode the response: {error}"
            return
        if not isinstance(response, KeyResponse):
            self.failures[member] = "the response is not a key response"
            return
        if not response.result:
            self.failures[member] = response.message
        elif response.message:
            self.notes[member] = response.message
        if response.keys:
            self.keys_of[member] = response.keys
        if response.primary_key:
            primary = response.primary_key
            self.primary_keys[primary] = self.primary_keys.get(primary, 0) + 1


class KeyManager:
    """Runs pool-wide keyring operations, and applies incoming ones to the local keyring."""

    def __init__(
        self, keyring: Keyring | None, save: SaveKeys | None, send_query: SendKeyQuery
    ) -> None:
        self._keyring, self._save, self._send_query = keyring, save, send_query
        self._lock = asyncio.Lock()

    async def change(
        self,
        operation: KeyOperation,
        key: bytes,
        relay_factor: int,
        on_send: Callable[[], None] = lambda: None,
    ) -> KeyReport:
        """Run a keyring operation on all members, until all respond or the query times out.

        `USE` is not sent if a member lacks the key, nor `REMOVE` if a member encrypts with it.
        """
        options = QueryOptions(relay_factor=relay_factor)
        if operation in (KeyOperation.USE, KeyOperation.REMOVE):
            listed = await self._collect(KeyOperation.LIST, b"", options)
            if operation is KeyOperation.USE:
                cut_off = dict.fromkeys(listed.lacking(key), KEY_MISSING)
            else:
                users = (name for name, keys in listed.keys_of.items() if keys[0] == key_text(key))
                cut_off = dict.fromkeys(users, KEY_IN_USE)
            if cut_off:
                listed.failures |= cut_off
                return listed
        on_send()
        return await self._collect(operation, key, options)

    async def apply(self, operation: KeyOperation, key: bytes) -> KeyResponse:
        """Apply an operation to the local keyring and save it. Roll back if saving fails."""
        # Serialize operations, because a failed save restores the previous keys.
        async with self._lock:
            keyring = self._keyring
            before = () if keyring is None else keyring.keys
            response = perform(keyring, operation, key)
            if keyring is None or self._save is None or keyring.keys == before:
                return response
            try:
                await self._save(keyring.keys)
            except OSError as error:
                keyring.restore(before)
                return KeyResponse(False, f"the keyring could not be saved: {error}")
            return response

    async def _collect(
        self, operation: KeyOperation, key: bytes, options: QueryOptions
    ) -> KeyReport:
        call, waiting = self._send_query(operation, key, options)
        report = KeyReport(len(waiting))
        try:
            async for answer in call:
                report.take_untrusted(answer.member, answer.payload)
                # An unexpected response must not stand in for a missing one.
                report.members += answer.member not in waiting
                waiting.discard(answer.member)
                if report.answers >= report.members:
                    break
        finally:
            call.close()
        if report.silent:
            report.unanswered = tuple(sorted(waiting))
        return report
