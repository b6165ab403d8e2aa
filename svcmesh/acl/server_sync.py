"""What an agent asks and tells the servers of its data center for itself, by its own token.

It tells all of them what it has noted (`report_sync.py`), and has copies of what they decide. For each
copy a question waits at a server all the time. It names what is known here, and is answered with
what has changed since. Agents are answered whose own token may write their node.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Final, Protocol

from svcmesh.acl.agent_tokens import AgentTokenStore, TokenReplacedError
from svcmesh.acl.token_sync import Edition
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.net.rpc import Address, Body, RpcError, RpcPool
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

logger = logging.getLogger("acl")

TELL_S: Final = 2.0
ANSWER_S: Final = 10.0
"""What an answer may take longer than the question may wait."""
SPREAD_S: Final = 0.1
"""Agents that were answered together ask again at moments of their own."""
RETRY_S: Final = 1.0
REFUSED_S: Final = 5.0
UNTOLD_S: Final = 300.0
"""A server that could not be told anything for so long is named in the log."""
REPEAT_LOG_S: Final = 3600.0


class Replicated(Protocol):
    """A copy of something that servers decide."""

    @property
    def edition(self) -> Edition:
        """Of what is known here."""

    async def take_untrusted(self, answer: Body) -> None:
        """Take what a server says is new.

        Raises:
            DecodeError: It is something else. Nothing has changed.
        """

    def miss(self, error: SvcmeshError, *, is_refused: bool) -> None:
        """Nobody answers; or this agent may not have it, or not any more."""


class ServerSync:
    """The way to them."""

    def __init__(
        self,
        calls: RpcPool,
        alive: Callable[[], Sequence[Address]],
        tokens: AgentTokenStore,
        *,
        node_name: str,
        rng: Random,
    ) -> None:
        """`alive` gives those that are, `tokens` are the agent's, and `node_name` is its name.

        `rng` chooses whom to ask, and when.
        """
        self.calls, self.alive, self.rng = calls, alive, rng
        self.node_name, self._tokens = node_name, tokens
        self._untold_since: dict[str, dict[Address, float]] = {}
        """By method, the servers that could not be told the last time, and since when."""
        self._complaints = RepeatSuppressor(REPEAT_LOG_S)

    async def tell(self, method: str, *words: Body) -> None:
        """Tell every one something about this node; a server that has no token is trusted."""
        TOKEN.set(self._tokens.agent)
        now = asyncio.get_running_loop().time()
        before, untold = self._untold_since.get(method, {}), dict[Address, float]()
        for server in self.alive():
            try:
                await self.calls.call(server, method, [self.node_name, *words], timeout_s=TELL_S)
            except SvcmeshError as error:
                logger.debug("%s: a server was not told: %s", method, error)
                since = untold[server] = before.get(server, now)
                if now - since >= UNTOLD_S and self._complaints.is_due(method, now=now):
                    minutes, at = (now - since) / 60, join_host_port(*server)
                    logger.warning(
                        "the server at %s has not taken what this agent has noted (%s) for %d "
                        "minutes: %s", at, method, minutes, error,
                    )  # fmt: skip
        self._untold_since[method] = untold

    async def follow(
        self, method: str, copy: Replicated, *, wait_s: float, interval_s: float = 0.0
    ) -> None:
        """Keep a copy up to date, until cancelled.

        Args:
            method: Asks a server for what is new: [node, *edition].
            copy: What it is told of.
            wait_s: After which a server answers that nothing is.
            interval_s: From one question to the next, at least.
        """
        clock = asyncio.get_running_loop().time
        server = None
        while True:
            # A new token of ours is used at once, whatever we wait for.
            with suppress(TokenReplacedError):
                async with self._tokens.in_use():
                    asked_at, pause_s, alive = clock(), interval_s, self.alive()
                    if server not in alive:
                        server = self.rng.choice(alive) if alive else None
                    try:
                        await copy.take_untrusted(await self._ask(server, method, copy, wait_s))
                    except SvcmeshError as error:
                        logger.debug("%s: no news: %s", method, error)
                        is_refused = isinstance(error, RpcError) and error.code == "refused"
                        copy.miss(error, is_refused=is_refused)
                        server, pause_s = None, REFUSED_S if is_refused else RETRY_S
                    rest_s = max(0.0, asked_at + pause_s - clock())
                    await asyncio.sleep(rest_s + self.rng.uniform(0.0, SPREAD_S))

    async def _ask(
        self, server: Address | None, method: str, copy: Replicated, wait_s: float
    ) -> Body:
        if server is None:
            raise SvcmeshError("no server is alive")
        TOKEN.set(self._tokens.agent or ANONYMOUS)
        question = [self.node_name, *copy.edition]
        return await self.calls.call(server, method, question, timeout_s=wait_s + ANSWER_S)
