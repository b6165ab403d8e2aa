"""Key management: asking the whole pool, and doing what the pool asks of us (10.13)."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from gossip.driver.queries import QueryCall
from gossip.errors import DecodeError
from gossip.serf.events import KeyOperation
from gossip.serf.keys import key_text, perform
from gossip.serf.queries import QueryOptions
from gossip.types import MemberName
from gossip.wire.crypto import Keyring
from gossip.wire.messages import KeyResponse
from gossip.wire.serf import decode_serf_untrusted

SaveKeys = Callable[[Sequence[bytes]], Awaitable[None]]
"""Makes a changed keyring durable, the primary key first; raises OSError if that fails."""

AskAboutKeys = Callable[[KeyOperation, bytes, QueryOptions], tuple[QueryCall, set[MemberName]]]
"""Starts a key query; returns it and the members that are expected to answer."""

KEY_MISSING: Final = "the key is not in the keyring"


@dataclass(slots=True)
class KeyReport:
    """What came of a key operation, member by member."""

    members: int
    """How many were asked: those present."""
    answers: int = 0
    failures: dict[MemberName, str] = field(default_factory=dict)
    """Who could not do it, and why."""
    notes: dict[MemberName, str] = field(default_factory=dict)
    """What those said that could, if anything."""
    keys_of: dict[MemberName, tuple[str, ...]] = field(default_factory=dict)
    """On a list: the keys of each member, in base64."""
    primary_keys: dict[str, int] = field(default_factory=dict)
    """On a list: how many members encrypt with each key."""
    unanswered: tuple[MemberName, ...] = ()
    """The members that did not answer in time, sorted by name."""

    @property
    def keys(self) -> dict[str, int]:
        """On a list: how many members have each key."""
        return Counter(key for keys in self.keys_of.values() for key in keys)

    @property
    def silent(self) -> int:
        """How many did not answer in time."""
        return max(0, self.members - self.answers)

    @property
    def is_complete(self) -> bool:
        """Whether every member did it."""
        return not self.failures and self.answers >= self.members

    def lacking(self, key: bytes) -> list[MemberName]:
        """On a list: who does not have `key`, as far as its list was complete."""
        text = key_text(key)
        return [
            member
            for member, keys in self.keys_of.items()
            if text not in keys and member not in self.notes
        ]

    def take_untrusted(self, member: MemberName, payload: bytes) -> None:
        """Count one member's answer."""
        self.answers += 1
        try:
            response = decode_serf_untrusted(payload)
        except DecodeError as error:
            self.failures[member] = f"the answer is not readable: {error}"
            return
        if not isinstance(response, KeyResponse):
            self.failures[member] = "the answer is none to a key query"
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
    """Has every member change its keyring, and does to ours what a member asks.

    `ask` sends a key query, and gives with it how many members it goes to.
    """

    def __init__(self, keyring: Keyring | None, save: SaveKeys | None, ask: AskAboutKeys) -> None:
        self._keyring, self._save, self._ask = keyring, save, ask
        self._lock = asyncio.Lock()

    async def change(self, operation: KeyOperation, key: bytes, relay_factor: int) -> KeyReport:
        """Have every member do it; returns when all have answered, or the query's time is over."""
        options = QueryOptions(relay_factor=relay_factor)
        if operation is KeyOperation.USE:
            listed = await self._collect(KeyOperation.LIST, b"", options)
            if lacking := listed.lacking(key):
                listed.failures |= dict.fromkeys(lacking, KEY_MISSING)
                return listed
        return await self._collect(operation, key, options)

    async def carry_out(self, operation: KeyOperation, key: bytes) -> KeyResponse:
        """Carry out an operation on our keyring; success means that it is durable."""
        # One at a time: a failed save goes back to the keys from before it.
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
        call, waiting = self._ask(operation, key, options)
        report = KeyReport(len(waiting))
        try:
            async for answer in call:
                report.take_untrusted(answer.member, answer.payload)
                waiting.discard(answer.member)
                if report.answers >= report.members:
                    break
        finally:
            call.close()
        if report.silent:
            report.unanswered = tuple(sorted(waiting))
        return report
