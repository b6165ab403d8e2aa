"""Servers that resolve tokens from a script."""

import asyncio
from typing import Any

from svcmesh.acl.authorizer import AccessLevel, Resource, Rule
from svcmesh.acl.token_cache import (
    FetchSecrets,
    ResolveToken,
    ResolveTokenAtIndex,
    TokenCache,
    pack_rules,
)
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import RpcError
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool


class Servers(SimulatedPool):
    """Fake servers that return `answer`, or are unreachable if it is None."""

    def __init__(self, answer: object) -> None:
        super().__init__(self._respond)
        self.answer = answer

    async def _respond(self, *_: object) -> Any:
        if self.answer is None:
            raise SvcmeshError
        return self.answer


async def already_joined() -> None: ...


READER = pack_rules([Rule(Resource.KEY, "k", False, AccessLevel.READ)])


class Lookups(SimulatedPool):
    """Fake servers that resolve the secrets `a` and `b`, with a client agent's cache of them."""

    def __init__(self, count: int = 1) -> None:
        super().__init__(self._respond)
        self.tokens = {secret: [f"of-{secret}", READER, 0] for secret in "ab"}
        self.indexes: list[int | None] = []
        """The index that each lookup required."""
        self.is_old, self.delay_s = False, 0.0
        alive = [(f"s{number}", 1) for number in range(count)]
        self.cache = TokenCache(
            self, lambda: alive, default=AccessLevel.DENY, joined=asyncio.Event().wait
        )

    async def _respond(self, _: str, method: str, body: Any) -> Any:
        if method == FetchSecrets.METHOD:
            secrets = {token[0]: secret for secret, token in self.tokens.items()}
            return [*map(secrets.get, FetchSecrets.from_body_untrusted(body).accessors)]
        if method == ResolveTokenAtIndex.METHOD and self.is_old:
            raise RpcError("unknown-method", method)
        (_, secret), index = (body, None) if method == ResolveToken.METHOD else body
        self.indexes.append(index)
        return await asyncio.sleep(self.delay_s, self.tokens.get(secret))
