"""Resolves a token's secret ID to its permissions, for every interface of the agent.

Tokens come from a `TokenSource`: the state store on a server (`store/forwarding/tokens.py`), and
data fetched from servers on a client agent (`token_cache.py`). While ACLs are enforced, a token
that cannot be resolved is never granted access.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from hmac import compare_digest
from typing import Final, Protocol

from msgspec import Struct

from svcmesh.acl.agent_tokens import AgentTokenStore, TokenKind
from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource, Rule
from svcmesh.acl.denial_log import DenialLog
from svcmesh.acl.denials import Denials, PermissiveAuthorizer, strict
from svcmesh.acl.records import ANONYMOUS as ANONYMOUS_ACCESSOR
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

REFRESH_S: Final = 0.5
"""Interval between refreshes of the agent tokens' permissions."""
REFRESHES_PER_INVALIDATION: Final = 1200
"""Cached responses are invalidated every ten minutes, so that ongoing denials are recorded again.
"""


class ResolvedToken(Struct, frozen=True):
    """The accessor ID and permissions of an ACL token."""

    accessor: str
    """Identifies the token but grants no access."""
    rights: Authorizer


class UnknownTokenError(SvcmeshError):
    """There is no token with this secret, or it has expired or was revoked."""

    http_status = 403

    def __init__(self) -> None:
        super().__init__(NOT_FOUND)


class AclUnavailableError(SvcmeshError):
    """No server is reachable to resolve a token, so its validity is unknown."""

    http_status = 500

    def __init__(self) -> None:
        super().__init__("No server is reachable to resolve the ACL token")


UNKNOWN: Final = ResolvedToken("unknown token", Authorizer(()))
"""Stands in for an unknown token while ACLs are not enforced."""
NOT_FOUND_YET: Final = ResolvedToken(ANONYMOUS_ACCESSOR, Authorizer(()))
"""Stands in for the anonymous token while ACLs are not enforced and it cannot be resolved."""
LENIENT_MAX: Final = 10_000
DENIED: Final = "Permission denied"
NOT_FOUND: Final = "ACL not found"
REFUSALS: Final = (DENIED, NOT_FOUND)
"""Every ACL denial message starts with one of these. Consul clients match on them."""


def denial(accessor: str, need: RequiredAccess) -> str:
    """Return the "Permission denied" message, in the format of recent Consul releases."""
    who = f"token with AccessorID '{accessor}'"
    if accessor == ANONYMOUS_ACCESSOR:
        who = "anonymous token"
    what = f"{need.resource.value}:{need.access.name.lower()}"
    of = f' on "{need.name}"' if need.name else ""
    return f"{DENIED}: {who} lacks permission '{what}'{of}"


class TokenSource(Protocol):
    """Looks up ACL tokens by secret ID or accessor ID."""

    def known(self, secret: str) -> ResolvedToken | None:
        """Return the token if it can be resolved from local state right now, else None."""

    async def find(self, secret: str) -> ResolvedToken | None:
        """Resolve a secret ID, querying a server if needed. Return None if no such token exists.

        Raises:
            AclUnavailableError: No server is reachable.
        """

    async def find_accessor(self, accessor: str) -> ResolvedToken | None:
        """Resolve an accessor ID. Return None if no such token exists.

        Raises:
            AclUnavailableError: No server is reachable.
        """

    def secret_of(self, accessor: str) -> str | None:
        """Return the token's secret ID if it is available locally, else None."""

    async def find_secrets(self, accessors: Collection[str]) -> Mapping[str, str]:
        """Return secret IDs by accessor ID, querying a server if needed. Omit unavailable ones."""

    def left_s(self, secret: str) -> float | None:
        """Return the seconds until a token expires, or None if it never does.

        Call this only right after `find` has resolved the token.
        """


class AgentTokenWatcher:
    """Tracks the permissions of one agent token. Call `refresh` to update them."""

    def __init__(self, find: Callable[[], Awaitable[ResolvedToken]]) -> None:
        self._find = find
        self.bearer: ResolvedToken | None = None
        """None if the token cannot be resolved now.

        `UNKNOWN` if it does not exist or has expired.
        """
        self._listeners: list[Callable[[], None]] = []

    @property
    def rights(self) -> Authorizer | None:
        """The token's authorizer, or None if the token cannot be resolved now."""
        return None if self.bearer is None else self.bearer.rights

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever the token's permissions change."""
        self._listeners.append(on_change)

    async def look(self) -> None:
        """Resolve the token again, and notify the listeners if its permissions changed."""
        before = self.rights
        try:
            self.bearer = await self._find()
        except UnknownTokenError:
            self.bearer = UNKNOWN
        except AclUnavailableError:
            self.bearer = None
        if self.rights is not before:
            self.tell()

    def forget(self) -> None:
        """Mark the token as unresolved until the next refresh, and notify the listeners."""
        if self.bearer is not None:
            self.bearer = None
            self.tell()

    def tell(self) -> None:
        """Call all listeners."""
        for on_change in self._listeners:
            on_change()


class AclResolver:
    """Resolves secret IDs to ACL tokens, and records denials."""

    def __init__(
        self,
        tokens: AgentTokenStore,
        source: TokenSource,
        *,
        node_name: str,
        is_lenient: Callable[[], bool] = lambda: False,
        recall: Callable[[str], ResolvedToken | None] = lambda _: None,
        asks_others: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the resolver.

        Args:
            tokens: The agent's own tokens.
            source: Looks up tokens.
            node_name: This agent's node name.
            is_lenient: Returns True while ACLs are not enforced (`acl.enforce`).
            recall: On a server without a leader, resolves a secret ID from the data on disk.
            asks_others: Returns True while some permissions need a remote decision
                (`deferred_authorizer.py`).
        """
        self.denials = Denials(time.time)
        """The permissions that each token was denied."""
        self.refusals = DenialLog(self.denials, time.monotonic)
        self.recall = recall
        self._is_lenient, self._asks_others = is_lenient, asks_others
        self._lenient: dict[str, ResolvedToken] = {}
        """Permissive wrappers by accessor ID, used while ACLs are not enforced."""
        self._edition = 0
        """Incremented whenever cached responses are invalidated."""
        self._has_hidden = False
        """Whether results were hidden from a tokenless client since the last invalidation."""
        self.tokens, self._source = tokens, source
        self._recovery = ResolvedToken("agent-master-token", _recovery_rights(node_name))
        self._both = self._recovery, self._recovery
        """Cache: the token that shares the `agent_master` secret, and their combined permissions.
        """
        self.default = AgentTokenWatcher(lambda: self.find(tokens.default))
        """The token for clients that cannot present one, such as DNS clients."""
        self.agent = AgentTokenWatcher(lambda: self.find(tokens.agent))
        """The token for the agent's internal operations."""

    @property
    def asks_others(self) -> bool:
        """Whether some permissions currently need a remote call to be decided."""
        return self._asks_others()

    @property
    def by_default(self) -> Authorizer | None:
        """The authorizer for tokenless requests such as DNS queries. None if unresolved."""
        return self.default.rights

    def known(self, secret: str, *, of_agent: bool = False) -> ResolvedToken | None:
        """Resolve a secret ID from local state. Return None if `find` is needed.

        `of_agent` means that the request targets this agent, so `acl.tokens.agent_master` is
        accepted.
        """
        bearer = self._source.known(secret or ANONYMOUS)
        if of_agent and self._is_recovery(secret):
            if bearer is not None:
                bearer = self._with_recovery(bearer)
            elif not self.tokens.has_shared_recovery:
                bearer = self._recovery
        return self._permissive(bearer) if bearer is not None and self._is_lenient() else bearer

    async def find(self, secret: str, *, of_agent: bool = False) -> ResolvedToken:
        """Resolve a secret ID, querying a server if needed. "" resolves to the anonymous token.

        Raises:
            UnknownTokenError: No such token exists.
            AclUnavailableError: No server is reachable.
        """
        if (known := self.known(secret, of_agent=of_agent)) is not None:
            return known
        secret = secret or ANONYMOUS
        if of_agent and self._is_recovery(secret):
            bearer = None
            with suppress(AclUnavailableError):
                bearer = await self._source.find(secret)
            found = self._recovery if bearer is None else self._with_recovery(bearer)
            return self._permissive(found) if self._is_lenient() else found
        return await self._found(self._source.find(secret), is_anonymous=secret == ANONYMOUS)

    def _permissive(self, bearer: ResolvedToken) -> ResolvedToken:
        known = self._lenient.get(bearer.accessor)
        if known is not None and strict(known.rights) is bearer.rights:
            return known
        authorizer = PermissiveAuthorizer(
            bearer.rights, bearer.accessor, self.denials, edition=self._edition
        )
        if len(self._lenient) >= LENIENT_MAX:
            self._lenient.clear()
        found = self._lenient[bearer.accessor] = ResolvedToken(bearer.accessor, authorizer)
        return found

    async def find_accessor(self, accessor: str) -> ResolvedToken:
        """Resolve a token by its accessor ID.

        Raises:
            UnknownTokenError: No such token exists.
            AclUnavailableError: No server is reachable.
        """
        return await self._found(self._source.find_accessor(accessor))

    async def _found(
        self, finding: Awaitable[ResolvedToken | None], *, is_anonymous: bool = False
    ) -> ResolvedToken:
        try:
            bearer = await finding
        except AclUnavailableError:
            if not self._is_lenient():
                raise
            bearer = None
        if self._is_lenient():
            return self._permissive(bearer or (NOT_FOUND_YET if is_anonymous else UNKNOWN))
        if bearer is None:
            raise UnknownTokenError
        return bearer

    def refuse(self, bearer: ResolvedToken, need: RequiredAccess, what: str) -> str:
        """Record and log a denial, and return its error message.

        `what` describes the request and its source.
        """
        why = denial(bearer.accessor, need)
        # A permissive authorizer records its own denials, and `agent_master` cannot be given rules.
        is_log_only = isinstance(bearer.rights, PermissiveAuthorizer) or bearer is self._recovery
        trace = self.refusals.log if is_log_only else self.refusals.note
        trace(bearer.accessor, need, f"refused {what}", why)
        return why

    def hide(self, bearer: ResolvedToken, need: RequiredAccess, what: str) -> None:
        """Record and log that ACL filtering left the query described by `what` with no results."""
        if not isinstance(bearer.rights, PermissiveAuthorizer):
            why = denial(bearer.accessor, need)
            self.refusals.note(bearer.accessor, need, f"found nothing for {what}", why)

    def hide_by_default(self, need: RequiredAccess, what: str) -> None:
        """Record that ACLs hid all results from a client that uses the default token."""
        self._has_hidden = True
        if self.default.bearer is not None:
            self.hide(self.default.bearer, need, what)

    async def hide_from_token(self, secret: str, need: RequiredAccess, what: str) -> None:
        """Record that ACLs hid all results from the client whose token has this secret ID."""
        try:
            self.hide(await self.find(secret), need, what)
        except UnknownTokenError as error:
            self.refusals.note_unknown(what, f"found nothing for {what}", str(error))
        except AclUnavailableError:
            pass  # It is not known which token to attribute this to.

    async def callers_sight(self) -> ResultFilter:
        """Return the result filter for the token of the current RPC.

        An unresolvable token gets a filter that hides everything. Servers of other datacenters are
        filtered by their token too.
        """
        try:
            return ResultFilter((await self.find(TOKEN.get() or "")).rights)
        except (UnknownTokenError, AclUnavailableError):
            return ResultFilter(Authorizer(()))

    def secret_of(self, accessor: str) -> str | None:
        """Return the token's secret ID if it is available locally (on servers), else None."""
        return self._source.secret_of(accessor)

    async def find_secrets(self, accessors: Collection[str]) -> Mapping[str, str]:
        """Return secret IDs by accessor ID, omitting those that the requester may not read."""
        return await self._source.find_secrets(accessors)

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever the default token's permissions change."""
        self.default.listen(on_change)

    async def put_own(self, kind: TokenKind, secret: str) -> None:
        """Set an agent token. It is in effect when this returns.

        Raises:
            StorageError: The token could not be saved. It takes effect anyway.
        """
        try:
            await self.tokens.put(kind, secret)
        finally:
            await self.look()

    async def own_left_s(self) -> dict[TokenKind, float]:
        """Return the seconds left for each expiring agent token, and 0 for an unknown token."""
        found = dict[TokenKind, float]()
        for kind in (TokenKind.DEFAULT, TokenKind.AGENT, TokenKind.REPLICATION):
            if not (secret := self.tokens.get(kind)):
                continue
            try:
                bearer = await self._source.find(secret)
            except AclUnavailableError:
                continue
            left_s = None if bearer is None else self._source.left_s(secret)
            # The replication token may exist only in the primary datacenter.
            if left_s is not None or (bearer is None and kind is not TokenKind.REPLICATION):
                found[kind] = left_s or 0.0
        return found

    async def run(self) -> None:
        """Refresh the agent tokens' permissions and log denial summaries, until cancelled."""
        while True:
            for _ in range(REFRESHES_PER_INVALIDATION):
                await self.look()
                self.refusals.sum_up()
                await asyncio.sleep(REFRESH_S)
            self.note_again()

    def note_again(self) -> None:
        """Invalidate cached responses, so that ongoing denials are recorded again."""
        self._lenient, self._edition = {}, self._edition + 1
        if self._has_hidden:
            self._has_hidden = False
            self.default.tell()

    def forget_own(self) -> None:
        """Mark the agent tokens as unresolved. Call this when the token source changes."""
        self.default.forget()
        self.agent.forget()

    async def look(self) -> None:
        """Resolve the default token and the agent token again."""
        await self.default.look()
        await self.agent.look()

    def _with_recovery(self, bearer: ResolvedToken) -> ResolvedToken:
        """Return `bearer` with the permissions of `agent_master`, whose secret it shares, added."""
        known, found = self._both
        if known is not bearer:
            rules = self._recovery.rights.rules()
            found = ResolvedToken(bearer.accessor, bearer.rights.with_more(rules))
            self._both = bearer, found
        return found

    def _is_recovery(self, secret: str) -> bool:
        own = self.tokens.get(TokenKind.AGENT_MASTER)
        given = secret.encode(errors="surrogateescape")
        return bool(own) and compare_digest(own.encode(), given)


def _recovery_rights(node_name: str) -> Authorizer:
    return Authorizer(
        (
            Rule(Resource.AGENT, node_name, False, AccessLevel.WRITE),
            Rule(Resource.NODE, "", True, AccessLevel.READ),
        )
    )
