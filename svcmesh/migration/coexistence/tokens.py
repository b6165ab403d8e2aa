"""Who may do what on this agent, as Consul's servers say: they know the tokens.

What a token may do is asked one thing at a time (`/v1/internal/acl/authorize`): its rules are told
only to who manages access control. An answer is kept for `acl.token_ttl`. While nobody can be
asked, `acl.down_policy` counts as in Consul.
"""

import asyncio
import json
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from msgspec import Struct

from svcmesh.acl.authorizer import (
    EVERYTHING,
    AccessLevel,
    Authorizer,
    Readable,
    RequiredAccess,
    Resource,
    Rule,
)
from svcmesh.acl.deferred_authorizer import IS_DECIDING, UndecidedError
from svcmesh.acl.resolver import AclUnavailableError, ResolvedToken, TokenSource
from svcmesh.config.settings.acl import AclConfig
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import BackgroundTasks, SharedTasks
from svcmesh.migration.coexistence.active_store import ActiveStoreTracker
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.servers import ConsulServers

SELF: Final = "/v1/acl/token/self"
AUTHORIZE: Final = "/v1/internal/acl/authorize"
NEEDS_MAX: Final = 64
"""Of one question."""
TOKENS_MAX: Final = 4096
VERDICTS_MAX: Final = 65_536
"""Of one token."""
PATIENCE_S: Final = 1.0
"""How long the word of a server is waited for when an older one would do."""
AWAY_S: Final = 2.0
"""So long an older one does at once after no server could be asked."""
UNKNOWN_S: Final = 1.0
"""How long an unknown token is one: somebody may just be making it."""
NOT_FOUND: Final = "ACL not found"
DISABLED: Final = "ACL support disabled"

Companions = Callable[[Resource], Iterable[str]]
"""Names that are most likely asked about with one of a resource."""


class ConsulToken(Struct, eq=False):
    """What is known of one token."""

    secret: str
    bearer: ResolvedToken | None = None
    """None: there is no such token."""
    ends_utc: float | None = None
    good_until: float = 0.0
    verdicts: dict[RequiredAccess, bool] = {}
    wanted: dict[RequiredAccess, None] = {}
    """What is being decided for who does not wait."""

    @property
    def holder(self) -> ResolvedToken | None:
        """Who has it; None: there is no such token, or no more."""
        has_ended = self.ends_utc is not None and time.time() >= self.ends_utc
        return None if has_ended else self.bearer


class ConsulAuthorizer(Authorizer):
    """What Consul's servers have said, or will say, of one token."""

    def __init__(
        self, token: ConsulToken, tokens: "ConsulTokens", more: Authorizer | None = None
    ) -> None:
        """`more` is allowed besides."""
        super().__init__(())
        self._token, self._tokens, self._more = token, tokens, more

    def allows(self, resource: Resource, access: AccessLevel, name: str = "") -> bool:
        """Whether this much of `name` is allowed.

        Raises:
            UndecidedError: They have not said so yet.
        """
        if self._more is not None and self._more.allows(resource, access, name):
            return True
        need = RequiredAccess(resource, access, name)
        found = self._token.verdicts.get(need)
        if found is None:
            if IS_DECIDING.get():
                raise UndecidedError(lambda: self._tokens.decide(self._token, need))
            self._tokens.decide_soon(self._token, need)
        return found is True

    def allows_tree(self, resource: Resource, access: AccessLevel, prefix: str) -> bool:
        """As for `prefix` itself: nobody says more."""
        return self.allows(resource, access, prefix)

    def allows_some(self, resource: Resource, access: AccessLevel, prefix: str) -> bool:
        """Taken to be so: only Consul's servers know."""
        return True

    def with_more(self, rules: Iterable[Rule]) -> Authorizer:
        """These rights, and what other rules allow."""
        return ConsulAuthorizer(self._token, self._tokens, Authorizer(rules))

    def readable(self, resource: Resource) -> Readable:
        """Different for each token: nobody says of all names at once."""
        return frozenset({(self._token.secret, False, True)})


class ConsulTokens:
    """A `judge.TokenSource` that asks Consul's servers, and `own` once the store has moved."""

    def __init__(
        self,
        own: TokenSource,
        servers: ConsulServers,
        counting: ActiveStoreTracker,
        config: AclConfig,
        companions: Companions,
    ) -> None:
        self._own, self._servers, self._counting = own, servers, counting
        self._config, self._companions = config, companions
        self._loop = asyncio.get_running_loop()
        self._tokens: BoundedDict[str, ConsulToken] = BoundedDict(TOKENS_MAX)
        self._finding = SharedTasks[str, ResolvedToken | None]()
        self._away_until = 0.0
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        """Ask nobody any more."""
        for task in self._finding.values():
            task.cancel()
        await self._tasks.end()

    @property
    def _is_moved(self) -> bool:
        return self._counting.is_ours

    # -- as a source of tokens --------------------------------------------------------------------

    def known(self, secret: str) -> ResolvedToken | None:
        """Who it is, as far as that is known here at this moment."""
        if self._is_moved:
            return self._own.known(secret)
        token, now = self._tokens.get(secret), self._loop.time()
        if token is None or now < token.good_until:
            return None if token is None else token.holder
        policy = self._config.down_policy
        if policy == "async-cache" or (policy == "extend-cache" and now < self._away_until):
            self._finding.begin(secret, lambda: self._find(secret))
            return token.holder
        return None

    async def find(self, secret: str) -> ResolvedToken | None:
        """Who it is, after asking if need be; None: there is no such token.

        Raises:
            AclUnavailableError: Nobody can be asked.
        """
        if self._is_moved:
            return await self._own.find(secret)
        if (known := self.known(secret)) is not None:
            return known
        token = self._tokens.get(secret)
        finding = self._finding.begin(secret, lambda: self._find(secret))
        if token is not None and token.holder and self._config.down_policy == "extend-cache":
            await asyncio.wait({finding}, timeout=PATIENCE_S)
            if not finding.done():
                self._away_until = self._loop.time() + AWAY_S
                return token.holder
        elif token is not None and self._loop.time() < token.good_until:
            return None
        return await asyncio.shield(finding)

    async def find_accessor(self, accessor: str) -> ResolvedToken | None:
        """Who has a token that is known by its accessor: Consul's servers do not say.

        Raises:
            AclUnavailableError: Always, while they count.
        """
        if self._is_moved:
            return await self._own.find_accessor(accessor)
        raise AclUnavailableError

    def secret_of(self, accessor: str) -> str | None:
        """The secret of a token, if that is known here."""
        return self._own.secret_of(accessor) if self._is_moved else None

    async def find_secrets(self, accessors: Collection[str]) -> Mapping[str, str]:
        """Secrets by accessor."""
        return await self._own.find_secrets(accessors) if self._is_moved else {}

    def left_s(self, secret: str) -> float | None:
        """How long a token goes on; None: without end."""
        if self._is_moved:
            return self._own.left_s(secret)
        token = self._tokens.get(secret)
        return None if token is None or token.ends_utc is None else token.ends_utc - time.time()

    # -- who it is --------------------------------------------------------------------------------

    async def _find(self, secret: str) -> ResolvedToken | None:
        token = ConsulToken(secret)
        try:
            status, answer = await self._ask("GET", SELF, secret)
            if status == 200:
                token.bearer = ResolvedToken(
                    str(answer["AccessorID"]), ConsulAuthorizer(token, self)
                )
                if ends := answer.get("ExpirationTime"):
                    token.ends_utc = datetime.fromisoformat(ends).timestamp()
            elif DISABLED in str(answer):
                token.bearer = ResolvedToken("", EVERYTHING)
        except (LookupError, TypeError, ValueError, SvcmeshError) as error:
            return self._while_down(secret, error)
        good_s = self._config.token_ttl_s if token.bearer else UNKNOWN_S
        token.good_until = self._loop.time() + good_s
        self._tokens[secret] = token
        return token.bearer

    def _while_down(self, secret: str, error: Exception) -> ResolvedToken | None:
        """Who it is while no server of Consul's can be asked.

        Raises:
            AclUnavailableError: That cannot be said.
        """
        self._away_until = self._loop.time() + AWAY_S
        token, policy = self._tokens.get(secret), self._config.down_policy
        if policy == "allow":
            return ResolvedToken("", Authorizer((), default=AccessLevel.WRITE))
        if token is None or policy == "deny":
            raise AclUnavailableError from error
        return token.holder

    # -- what it may do ---------------------------------------------------------------------------

    async def decide(self, token: ConsulToken, need: RequiredAccess) -> None:
        """Ask what a token may do.

        Raises:
            AclUnavailableError: Nobody can be asked.
        """
        names = dict.fromkeys([need.name])
        if need.access is AccessLevel.READ:
            names |= dict.fromkeys(self._companions(need.resource))
        if len(token.verdicts) > VERDICTS_MAX:
            token.verdicts.clear()
        needs = [RequiredAccess(need.resource, need.access, name) for name in names]
        needs = [one for one in needs if one not in token.verdicts]
        parts = [needs[at : at + NEEDS_MAX] for at in range(0, len(needs), NEEDS_MAX)]
        for found in await asyncio.gather(*(self._authorize(token, part) for part in parts)):
            token.verdicts |= found

    def decide_soon(self, token: ConsulToken, need: RequiredAccess) -> None:
        """Ask it in the background, for who does not wait: the token has other rights then."""
        token.wanted[need] = None
        if len(token.wanted) == 1:
            self._tasks.spawn(self._decide_and_tell(token))

    async def _decide_and_tell(self, token: ConsulToken) -> None:
        """Decide all that is wanted, one after the other: one answer mostly has the others, too."""
        has_news = False
        try:
            with suppress(AclUnavailableError):
                while token.wanted:
                    need = next(iter(token.wanted))
                    if need not in token.verdicts:
                        await self.decide(token, need)
                    del token.wanted[need]
                    has_news = True
        finally:
            token.wanted.clear()
        if has_news and token.bearer is not None:
            token.bearer = ResolvedToken(token.bearer.accessor, ConsulAuthorizer(token, self))

    async def _authorize(
        self, token: ConsulToken, needs: Sequence[RequiredAccess]
    ) -> Mapping[RequiredAccess, bool]:
        body = [
            {"Resource": one.resource.value, "Segment": one.name, "Access": one.access.name.lower()}
            for one in needs
        ]
        try:
            status, answer = await self._ask("POST", AUTHORIZE, token.secret, body)
            if status != 200:
                return dict.fromkeys(needs, False)
            return {need: one["Allow"] is True for need, one in zip(needs, answer, strict=True)}
        except (LookupError, TypeError, ValueError, SvcmeshError) as error:
            if self._config.down_policy == "allow":
                return dict.fromkeys(needs, True)
            raise AclUnavailableError from error

    async def _ask(
        self, method: str, path: str, secret: str, body: object = None
    ) -> tuple[int, Any]:
        """Ask with a token about itself.

        Raises:
            SvcmeshError: There is neither yes nor no.
            ValueError: The answer makes no sense.
        """
        content = b"" if body is None else json.dumps(body).encode()
        question = ConsulRequest(
            method, path, {"X-Consul-Token": secret}, content, is_harmless=True
        )
        response = await self._servers.ask(question)
        text = response.body.decode("utf-8", "replace")
        if response.status == 200:
            return 200, json.loads(text)
        if response.status < 500 or NOT_FOUND in text:
            return response.status, text
        raise SvcmeshError(f"{path}: {response.status} {text[:200]}")
