"""The secrets that an agent has of its own: configured, or set while it runs."""

import asyncio
import json
import logging
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from enum import StrEnum
from hashlib import blake2b
from typing import Final

from svcmesh.config.settings.acl import AclConfig
from svcmesh.errors import StorageError, SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.ticks import next_tick

logger = logging.getLogger("acl")

FILE: Final = "acl-tokens.json"
"""In the data directory, readable by the agent's user only."""

BESIDE: Final = " beside"
"""Ends the name of what was configured when a token was set."""
SAVE_S: Final = 2.0
SAVE_RETRY_S: Final = 60.0


class TokenKind(StrEnum):
    """What such a secret is for, as `acl.tokens` and Consul's API name it."""

    DEFAULT = "default"
    """For requests without a token, and DNS."""
    AGENT = "agent"
    """For what the agent does by itself."""
    AGENT_MASTER = "agent_master"
    """Reads and writes this agent, and is unknown to everybody else."""
    REPLICATION = "replication"
    """Reads access control in the primary data center, to copy it."""


class TokenReplacedError(SvcmeshError):
    """What was under way by one of the agent's tokens has to be done by another one."""


class AgentTokenStore:
    """An agent's own tokens. What was set while it runs counts until the configured one changes."""

    def __init__(self, config: AclConfig, disk: GroupCommitter) -> None:
        """Begin with what earlier runs have kept, if any is (`acl.enable_token_persistence`)."""
        self._disk, self._is_kept = disk, config.enable_token_persistence
        self._set: dict[str, str] = {}
        self._beside: dict[str, str] = {}
        """What was configured when one was set, so that a change of it is seen after a restart."""
        self._askings: set[asyncio.Timeout] = set()
        self._is_saved = True
        self._configured: dict[str, str] = {}
        if self._is_kept:
            disk.data_dir.protect(FILE)
            kept = disk.data_dir.load(FILE, _parse) or {}
            self._set = {kind: kept[kind] for kind in TokenKind if kind in kept}
            self._beside = {
                kind: kept[kind + BESIDE] for kind in self._set if kind + BESIDE in kept
            }
        self.reconfigure(config)
        for kind, secret in self._set.items():
            if self._configured[kind] not in ("", secret):
                logger.warning(
                    "acl.tokens.%s: the configured token does not count, since `svcmesh acl "
                    "set-agent-token` has set another one, which was kept",
                    kind,
                )

    def get(self, kind: TokenKind) -> str:
        """The secret that is set for this; empty: there is none."""
        return self._set.get(kind, self._configured[kind])

    @property
    def default(self) -> str:
        """The default token; without one, requests without a token are anonymous."""
        return self.get(TokenKind.DEFAULT)

    @property
    def agent(self) -> str:
        """The agent's token, or else the default one."""
        return self.get(TokenKind.AGENT) or self.default

    @property
    def has_shared_recovery(self) -> bool:
        """Whether the secret for this agent in an emergency is also that of a token."""
        own = self.get(TokenKind.AGENT_MASTER)
        return bool(own) and own in (self._master, self.default, self.agent)

    def reconfigure(self, config: AclConfig) -> None:
        """Take what the configuration says now."""
        self._configured = {kind: getattr(config.tokens, kind) for kind in TokenKind}
        self._master = config.tokens.master
        for kind, secret in [*self._set.items()]:
            configured = self._configured[kind]
            beside = self._beside.setdefault(kind, _digest(configured))
            if configured and _digest(configured) != beside:
                del self._set[kind], self._beside[kind]
                self._is_saved = False
                if configured != secret:
                    logger.info(
                        "acl.tokens.%s: the configured token has changed, and counts instead of "
                        "the one that was set by `svcmesh acl set-agent-token`",
                        kind,
                    )
        self._end_askings()

    async def put(self, kind: TokenKind, secret: str) -> None:
        """Set one; empty: there is none, until the configuration names another than now.

        Raises:
            StorageError: The disk refuses. It is in force all the same.
        """
        self._set[kind] = secret
        self._beside[kind] = _digest(self._configured[kind])
        self._end_askings()
        await self._save()

    async def keep(self) -> None:
        """Have on disk what a changed configuration has made of them, until cancelled."""
        while True:
            pause_s = SAVE_S
            if not self._is_saved:
                try:
                    await self._save()
                except StorageError as error:
                    logger.warning("the agent's own tokens are not kept: %s", error)
                    pause_s = SAVE_RETRY_S
            await next_tick(pause_s)

    async def _save(self) -> None:
        self._is_saved = True
        if self._is_kept:
            beside = {kind + BESIDE: digest for kind, digest in self._beside.items()}
            try:
                await self._disk.commit({FILE: json.dumps(self._set | beside).encode()})
            except StorageError:
                self._is_saved = False
                raise

    @asynccontextmanager
    async def in_use(self) -> AsyncGenerator[None, None]:
        """Ask by one of them, and stop when another one is set.

        The answer would be about a token that does not count any more.

        Raises:
            TokenReplacedError: One was.
        """
        asking = asyncio.timeout(None)
        try:
            async with asking:
                self._askings.add(asking)
                try:
                    yield
                finally:
                    self._askings.discard(asking)
        except TimeoutError as error:
            if not asking.expired():
                raise
            raise TokenReplacedError from error

    def _end_askings(self) -> None:
        for asking in self._askings:
            asking.reschedule(0.0)
        self._askings.clear()


def _digest(secret: str) -> str:
    raw = secret.encode(errors="surrogateescape")
    return blake2b(raw, digest_size=16, person=b"svcmesh token").hexdigest()


def _parse(raw: bytes) -> dict[str, str]:
    found = json.loads(raw)
    if not isinstance(found, Mapping) or not all(isinstance(one, str) for one in found.values()):
        # Without what it says: those are secrets.
        raise ValueError("expected an object of texts")
    return dict(found)
