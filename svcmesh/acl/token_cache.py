"""Who has which token, as servers say: for agents that are none.

An answer counts for `FRESH_S`, so that a revoked token is refused within a second. While no server
answers, what they said last goes on counting: known tokens keep their rights, others get none.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.resolver import AclUnavailableError, ResolvedToken
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import SharedTasks
from svcmesh.net.rpc import Address, Body, RpcPool
from svcmesh.net.rpc.packing import pack, reader_of

METHOD: Final = "acl.bearer"
"""Asks a server: ["secret" or "accessor", which]; answers [accessor, rules, milliseconds left or
0], or None when there is no such token. By an accessor, which is no secret, only rules about
services and nodes are told: prepared queries need no others."""
SECRETS: Final = "acl.secrets"
"""Asks a server for secrets, for somebody who may manage tokens: [accessor, ...]; answers [secret
or None, ...]."""
SECRET, ACCESSOR = "secret", "accessor"
FRESH_S: Final = 0.5
AWAY_S: Final = 2.0
"""So long nobody is asked again after no server has answered."""
KEPT_MAX: Final = 10_000
"""Tokens; the least recently used go first."""
ASK_S: Final = 2.0
"""How long one server may take to answer."""
ASKED_MAX: Final = 3
"""How many servers are asked, one after the other."""


_read_rules: Final = reader_of(list[Rule])

_Key = tuple[str, str]
"""What is known of a token, its secret or its accessor, and that."""


class _Kept(Struct):
    bearer: ResolvedToken | None = None
    rules: bytes = b""
    """What the bearer was made from."""
    ends_at: float = inf
    """By `boot_time`, as the token does."""
    fresh_until: float = 0.0


def boot_time() -> float:
    """Seconds by a clock that nobody sets, and that goes on while the machine sleeps."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class TokenCache:
    """Asks servers and keeps what they say."""

    def __init__(
        self,
        calls: RpcPool,
        servers: Callable[[], Sequence[Address]],
        *,
        default: AccessLevel,
        joined: Callable[[], Awaitable[object]],
    ) -> None:
        """Prepare.

        Args:
            calls: The way to servers.
            servers: Gives those that are alive.
            default: What is allowed that no rule is about.
            joined: Returns when this agent has met the others, or has tried for long enough.
        """
        self._calls, self._servers, self._default = calls, servers, default
        self._joined = joined
        self._loop = asyncio.get_running_loop()
        self._kept: BoundedDict[_Key, _Kept] = BoundedDict(KEPT_MAX)
        self._asking = SharedTasks[_Key, ResolvedToken | None]()

    def known(self, secret: str) -> ResolvedToken | None:
        """Who it is, if a server has said so just now."""
        kept = self._kept.get((SECRET, secret))
        if kept is None or kept.fresh_until <= self._loop.time():
            return None
        return kept.bearer

    async def find(self, secret: str) -> ResolvedToken | None:
        """Ask; with all servers away, who it was.

        Raises:
            AclUnavailableError: No server answers, and none has before.
        """
        return await self._find((SECRET, secret))

    async def find_accessor(self, accessor: str) -> ResolvedToken | None:
        """Ask who has a token that is known by its accessor.

        Raises:
            AclUnavailableError: As `find`.
        """
        return await self._find((ACCESSOR, accessor))

    def forget(self, accessors: Collection[str]) -> None:
        """Somebody knows better who has these tokens, or that nobody has."""
        for key, kept in [*self._kept.items()]:
            if kept.bearer is not None and kept.bearer.accessor in accessors:
                del self._kept[key]

    async def find_secrets(self, accessors: Collection[str]) -> Mapping[str, str]:
        """Ask for secrets, by accessor; empty when no server tells."""
        asked = [*accessors]
        for server in self._servers()[:ASKED_MAX]:
            with suppress(SvcmeshError):
                answer = await self._calls.call(server, SECRETS, asked, timeout_s=ASK_S)
                if isinstance(answer, list):
                    told = zip(asked, answer, strict=False)
                    return {one: secret for one, secret in told if isinstance(secret, str)}
        return {}

    def left_s(self, secret: str) -> float | None:
        """How long a token goes on; None: without end."""
        kept = self._kept.get((SECRET, secret))
        return None if kept is None or kept.ends_at == inf else kept.ends_at - boot_time()

    async def _find(self, key: _Key) -> ResolvedToken | None:
        kept = self._kept.get(key)
        if kept is not None and kept.fresh_until > self._loop.time():
            return kept.bearer
        return await asyncio.shield(self._asking.begin(key, lambda: self._ask(key)))

    async def _ask(self, key: _Key) -> ResolvedToken | None:
        if not self._servers():
            await self._joined()
        for server in self._servers()[:ASKED_MAX]:
            try:
                answer = await self._calls.call(server, METHOD, list(key), timeout_s=ASK_S)
                return self._keep_untrusted(key, answer)
            except SvcmeshError:
                # It does not answer, or does not know now either: another may.
                continue
        kept = self._kept.get(key)
        if kept is None or kept.bearer is None or boot_time() >= kept.ends_at:
            raise AclUnavailableError
        kept.fresh_until = self._loop.time() + AWAY_S
        return kept.bearer

    def _keep_untrusted(self, key: _Key, answer: Body) -> ResolvedToken | None:
        kept = self._kept.get(key) or _Kept()
        match answer:
            case None:
                kept.bearer = None
            case [str() as accessor, bytes() as rules, int() as left_ms]:
                # The same object for the same rights: whoever depends on them sees no change.
                if kept.bearer is None or (kept.bearer.accessor, kept.rules) != (accessor, rules):
                    rights = Authorizer(unpack_rules_untrusted(rules), default=self._default)
                    kept.bearer, kept.rules = ResolvedToken(accessor, rights), rules
                kept.ends_at = boot_time() + left_ms / 1000 if left_ms else inf
            case _:
                raise DecodeError("acl-bearer", "expected [accessor, rules, milliseconds left]")
        kept.fresh_until = self._loop.time() + FRESH_S
        self._kept[key] = kept
        return kept.bearer


INTENTIONS: Final = "\0intentions "
"""Begins the names of such services."""


def pack_rules(rules: Sequence[Rule]) -> bytes:
    """Pack them for another agent, which has a default of its own."""
    return pack([_as_known(rule) for rule in rules])


def unpack_rules_untrusted(packed: bytes) -> list[Rule]:
    """Read what `pack_rules` has made.

    Raises:
        DecodeError: It is something else.
    """
    try:
        return [_as_meant(rule) for rule in _read_rules(packed)]
    except ValueError as error:
        raise DecodeError("acl-rules", str(error)) from None


def _as_known(rule: Rule) -> Rule:
    """A rule for intentions as one for a service that nobody has.

    Earlier releases know no such rules, and would take the whole token for unknown.
    """
    if rule.resource is not Resource.INTENTION:
        return rule
    return rule._replace(resource=Resource.SERVICE, name=INTENTIONS + rule.name)


def _as_meant(rule: Rule) -> Rule:
    if rule.resource is not Resource.SERVICE or not rule.name.startswith(INTENTIONS):
        return rule
    return rule._replace(resource=Resource.INTENTION, name=rule.name.removeprefix(INTENTIONS))
