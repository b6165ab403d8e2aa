"""What an agent knows of all tokens, in memory and on disk, so that no server has to be there.

Those that could be guessed are not in it (`token_sync.py`). They are asked for one by one (`token_cache.py`),
and so is a token that is newer than the book. Agents get it whose own token may write their node.

It is told what is new (`server_sync.py`), and everything if the server knows of no such edition, even
after it has asked its leader: tokens were restored, or are another group's.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Iterator, Mapping
from typing import Final
from zlib import crc32

import msgspec
from msgspec import Struct

from svcmesh.acl.authorizer import AccessLevel, Authorizer
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.acl.server_sync import ServerSync
from svcmesh.acl.token_cache import TokenCache, boot_time, unpack_rules_untrusted
from svcmesh.acl.token_sync import METHOD, NOTHING, WAIT_S, TokenUpdate, Told, hash_of
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.disk.write_behind import WriteBehindFile
from svcmesh.lib.loop.time_slicing import TimeSlicer
from svcmesh.net.rpc import Body

logger = logging.getLogger("acl")

FILE: Final = "acl-book"
INTERVAL_S: Final = 0.5
"""From one question to the next, at least."""
SAVE_S: Final = 1.0
SAVED_PER_S: Final = 10_000
"""Tokens: a larger book is written less often."""
SAVE_TIME_S: Final = 60.0
"""So often the latest time is kept, if nothing else has changed."""

REFUSED: Final = (
    "without servers it will know nobody's token, as its own may not write its node: make one "
    "with -node-identity, and set it with `svcmesh acl set-agent-token agent SECRET`"
)


class ReplicaClock:
    """Seconds that go on while the machine sleeps, and never back, whoever sets its clock."""

    def __init__(self, latest: float = 0.0) -> None:
        """`latest` is what an earlier run has seen last."""
        self._offset = max(latest, time.time()) - boot_time()

    def __call__(self) -> float:
        """The time now."""
        return self._offset + boot_time()


class _Entry(Struct):
    accessor: str
    rules: bytes
    ends_at: float
    """0: never."""
    bearer: ResolvedToken | None = None
    """Made when somebody asks."""


class _Kept(Struct, frozen=True, array_like=True):
    """The book on disk."""

    latest: float
    """When it was written; what tokens have left is counted from then."""
    datacenter: str
    """In another one other rules count."""
    news: TokenUpdate

    def pack(self) -> bytes:
        packed = msgspec.msgpack.encode(self)
        return crc32(packed).to_bytes(4) + packed

    @classmethod
    def unpack(cls, raw: bytes) -> "_Kept":
        """Read a file.

        Raises:
            ValueError: It was not written so.
        """
        if crc32(raw[4:]).to_bytes(4) != raw[:4]:
            raise ValueError("it is damaged")
        return msgspec.msgpack.decode(raw[4:], type=cls)


class TokenReplica:
    """The tokens that are known here; a `judge.TokenSource`."""

    def __init__(
        self,
        asked: TokenCache,
        servers: ServerSync,
        disk: GroupCommitter,
        *,
        datacenter: str,
        default: AccessLevel,
    ) -> None:
        """Begin with what earlier runs have kept.

        Args:
            asked: For tokens that are not in it.
            servers: Who tells us what is new.
            disk: Where it is kept.
            datacenter: Ours.
            default: What is allowed that no rule is about.
        """
        self._asked, self._servers, self._file = asked, servers, WriteBehindFile(disk, FILE)
        self._datacenter, self._default = datacenter, default
        self._loop = asyncio.get_running_loop()
        self.edition = NOTHING
        """Of the tokens that are known here."""
        self._entries: dict[bytes, _Entry] = {}
        self._accessors: dict[str, bytes] = {}
        self._found: dict[str, _Entry] = {}
        """By secret: those that were asked for since the last change."""
        self._clock = ReplicaClock()
        self._is_saved, self._saved_at = True, 0.0
        self._is_refused = False
        """Whether servers do not give it to us."""
        kept = disk.data_dir.load(FILE, _Kept.unpack)
        if kept is not None and kept.datacenter == datacenter:
            self._clock = ReplicaClock(kept.latest)
            self.edition = kept.news.edition
            self._entries = dict(self._read(kept.news, now=kept.latest))
            self._accessors = {one.accessor: digest for digest, one in self._entries.items()}

    # -- looking up -----------------------------------------------------------------------------

    def known(self, secret: str) -> ResolvedToken | None:
        """Who it is, as far as that is known here."""
        entry = self._found.get(secret)
        if entry is None:
            entry = self._entries.get(hash_of(secret))
            if entry is None:
                return self._asked.known(secret)
            self._found[secret] = entry
        return self._bearer(entry)

    async def find(self, secret: str) -> ResolvedToken | None:
        """Who it is, after asking if need be.

        Raises:
            AclUnavailableError: Nobody can be asked.
        """
        return self.known(secret) or await self._asked.find(secret)

    async def find_accessor(self, accessor: str) -> ResolvedToken | None:
        """Who has a token that is known by its accessor.

        Raises:
            AclUnavailableError: As `find`.
        """
        digest = self._accessors.get(accessor)
        bearer = None if digest is None else self._bearer(self._entries[digest])
        return bearer or await self._asked.find_accessor(accessor)

    def secret_of(self, accessor: str) -> str | None:
        """Nothing: a book has no secrets."""
        return None

    async def find_secrets(self, accessors: Collection[str]) -> Mapping[str, str]:
        """Ask a server for secrets, by accessor."""
        return await self._asked.find_secrets(accessors)

    def left_s(self, secret: str) -> float | None:
        """How long a token goes on; None: without end."""
        entry = self._entries.get(hash_of(secret))
        if entry is None:
            return self._asked.left_s(secret)
        return entry.ends_at - self._clock() if entry.ends_at else None

    def _bearer(self, entry: _Entry) -> ResolvedToken | None:
        if entry.ends_at and self._clock() >= entry.ends_at:
            return None
        if entry.bearer is None:
            try:
                rules = unpack_rules_untrusted(entry.rules)
            except DecodeError:
                # Of a later release.
                return None
            entry.bearer = ResolvedToken(entry.accessor, Authorizer(rules, default=self._default))
        return entry.bearer

    # -- keeping up -----------------------------------------------------------------------------

    @property
    def problems(self) -> list[str]:
        """Why tokens may be unknown here, in sentences."""
        if self._is_refused:
            return [REFUSED]
        if not self._servers.alive():
            return [
                "no server is alive: who shows a token that is new to this agent gets status 500"
            ]
        return []

    async def run(self) -> None:
        """Ask for what is new, until cancelled."""
        await self._servers.follow(METHOD, self, wait_s=WAIT_S, interval_s=INTERVAL_S)

    async def take_untrusted(self, answer: Body) -> None:
        """Take what a server says is new.

        Raises:
            DecodeError: It is something else. Nothing has changed.
        """
        news = TokenUpdate.unpack_untrusted(answer)
        found, slices = dict[bytes, _Entry](), TimeSlicer()
        for digest, entry in self._read(news, now=self._clock()):
            found[digest] = entry
            if slices.is_over:
                await slices.pause()
        told = {*news.gone, *(one.accessor for one in found.values())}
        if news.is_whole:
            if self.edition != NOTHING:
                logger.info("all tokens are taken anew: the servers have others than we knew")
            told |= self._accessors.keys()
        for accessor in told:
            if (known := self._accessors.pop(accessor, None)) is not None:
                del self._entries[known]
        self._entries |= found
        self._accessors |= {one.accessor: digest for digest, one in found.items()}
        self._asked.forget(told)
        self._found.clear()
        self.edition, self._is_refused = news.edition, False
        self._is_saved = self._is_saved and not told

    def _read(self, news: TokenUpdate, *, now: float) -> Iterator[tuple[bytes, _Entry]]:
        for digest, accessor, which, left_ms in news.tokens:
            ends_at = now + left_ms / 1000 if left_ms else 0.0
            entry = _Entry(accessor, news.rules[which], ends_at)
            before = self._entries.get(digest)
            # The same object for the same rights: whoever depends on them sees no change.
            if before and (before.accessor, before.rules) == (accessor, entry.rules):
                entry.bearer = before.bearer
            yield digest, entry

    def miss(self, error: SvcmeshError, *, is_refused: bool) -> None:
        """Forget all tokens if this agent may not have them, or not any more."""
        if not is_refused:
            return
        if not self._is_refused:
            self._is_refused = True
            logger.warning("this agent: %s", REFUSED)
        if self._entries:
            self._entries, self._accessors, self._found = {}, {}, {}
            self._is_saved = False
        self.edition = NOTHING

    async def keep(self) -> None:
        """Write what has changed, until cancelled."""
        while True:
            await asyncio.sleep(max(SAVE_S, len(self._entries) / SAVED_PER_S))
            is_old = self._loop.time() - self._saved_at >= SAVE_TIME_S
            if not self._is_saved or (self._entries and is_old):
                await self.save()

    async def save(self) -> None:
        """Write the book to disk, with the time."""
        self._is_saved, self._saved_at = True, self._loop.time()
        now, edition = self._clock(), self.edition
        rules: dict[bytes, int] = {}
        tokens, slices = list[Told](), TimeSlicer()
        for digest, one in [*self._entries.items()]:
            left_ms = max(1, int(1000 * (one.ends_at - now))) if one.ends_at else 0
            tokens.append((digest, one.accessor, rules.setdefault(one.rules, len(rules)), left_ms))
            if slices.is_over:
                await slices.pause()
        kept = _Kept(now, self._datacenter, TokenUpdate(edition, True, [*rules], tokens, []))
        await self._file.keep(kept.pack() if tokens else None)
