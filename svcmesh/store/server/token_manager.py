"""The leader's care for tokens: one that may do everything is there, and none outlives its time."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from heapq import heappop, heappush
from typing import Final
from uuid import uuid4

from svcmesh.acl.records import GLOBAL_MANAGEMENT, Token, encode_record
from svcmesh.acl.token_sync import NOTHING
from svcmesh.errors import SvcmeshError
from svcmesh.raft.types import Term
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.state import AclComponent, CommandAnswer, CommandKind, StoreState
from svcmesh.store.state.cluster_version import MADE
from svcmesh.store.state.initial_tokens_component import InitialTokensComponent, digest_of

logger = logging.getLogger("acl")

LOOK_S: Final = 0.2
"""Between looks whether we lead ..."""
REST_S: Final = 1.0
"""... and at the tokens, if we do: one that is over is let in by nobody meanwhile."""
RETRY_S: Final = 1.0
"""After the configured token was refused: there may be servers that cannot read it yet."""
ENDING_MAX: Final = 1000
"""Tokens that are ended at a time."""


class TokenManager:
    """Looks after tokens on the server that leads, from `run` on."""

    def __init__(
        self,
        consensus: Consensus,
        store: StoreState,
        propose: Callable[[CommandKind, Sequence[object]], Awaitable[CommandAnswer]],
        *,
        management_secret: str,
    ) -> None:
        """`management_secret` is that of the configured token; empty: none is."""
        self._consensus, self._store, self._propose = consensus, store, propose
        self._access = store.part(AclComponent)
        self._secret = management_secret
        self._made_in = Term(0)
        """The leadership in which we have seen to the configured token."""
        self._seen = NOTHING
        """The edition of access control that we have looked at."""
        self._ends: list[tuple[int, str]] = []
        """A heap of when tokens end, with their accessors. Some may have changed since."""

    def will_make(self, secret: str) -> bool:
        """Whether it is the configured token's, in a group that has no tokens yet."""
        return bool(secret) and secret == self._secret and not self._access.is_bootstrapped

    async def run(self) -> None:
        """Look after the tokens, until cancelled."""
        complaint = ""
        while True:
            pause_s = LOOK_S
            # With a lease all that earlier leaders have written is applied here.
            if self._consensus.has_lease:
                try:
                    await self._make_configured()
                    await self._end_late()
                    complaint, pause_s = "", REST_S
                except SvcmeshError as error:
                    # It is tried again every second: what is said once need not be said again.
                    if str(error) != complaint:
                        complaint = str(error)
                        logger.warning("tokens cannot be looked after now: %s", complaint)
                    pause_s = RETRY_S
            await asyncio.sleep(pause_s)

    async def _make_configured(self) -> None:
        """Have the configured token there, unless it was and somebody has deleted it."""
        made, raft = self._store.part(InitialTokensComponent), self._consensus.raft
        if not self._secret:
            return
        if self._made_in != raft.term:
            await self._make(self._access, was_there=made.has(self._secret))
            self._made_in = raft.term
        # While a group is upgraded, not all of its servers can remember that.
        if raft.charter.level >= MADE and not made.has(self._secret):
            await self._do(CommandKind.ACCESS_MADE, [digest_of(self._secret)])

    async def _make(self, part: AclComponent, *, was_there: bool) -> None:
        now_ns = time.time_ns()
        if part.token(self._secret, wall_ms=now_ns // 1_000_000) is not None:
            return
        if was_there:
            logger.warning(
                "the management token of the configuration was deleted, and stays so: take "
                "acl.tokens.master out of the files"
            )
            return
        token = Token(
            str(uuid4()),
            self._secret,
            "Master Token",
            policies=(GLOBAL_MANAGEMENT,),
            created_ns_utc=now_ns,
        )
        kind = CommandKind.ACCESS_SET if part.is_bootstrapped else CommandKind.ACCESS_BOOTSTRAP
        await self._do(kind, [encode_record(token), 0])
        logger.info("the management token of the configuration is made: accessor=%s", token.id)

    async def _end_late(self) -> None:
        part, now_ns = self._access, time.time_ns()
        changed = part.changed_since(self._seen)
        if changed is None:
            self._ends, tokens = [], part.all(Token)
        else:
            tokens = part.known(Token, [id_ for kind, id_ in changed if kind is Token])
        for token in tokens:
            if token.expires_ns_utc:
                heappush(self._ends, (token.expires_ns_utc, token.id))
        late = set[str]()
        while self._ends and self._ends[0][0] <= now_ns and len(late) < ENDING_MAX:
            expires_ns, accessor = heappop(self._ends)
            ending = part.get(Token, accessor)
            if ending is not None and ending.expires_ns_utc == expires_ns:
                late.add(accessor)
        # If it fails all are looked at again.
        seen, self._seen = part.edition, NOTHING
        if late:
            await self._do(CommandKind.ACCESS_DELETE, ["token", sorted(late)])
        self._seen = seen

    async def _do(self, kind: CommandKind, body: Sequence[object]) -> None:
        verdict, value = await self._propose(kind, body)
        if verdict == "error":
            raise SvcmeshError(value)
