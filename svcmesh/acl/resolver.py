"""From the secret that somebody shows to what he may do. Every way into the agent asks here.

Who has which token is known to a `TokenSource`: the store on a server
(`store/forwarding/tokens.py`), a server's answers elsewhere (`token_cache.py`). Nobody is let in for
want of an answer.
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

LOOK_S: Final = 0.5
"""Between two looks at what the agent's own tokens may do."""
LOOKS_TO_NOTE: Final = 1200
"""Every ten minutes what is missing is noted again, also where answers are kept."""


class ResolvedToken(Struct, frozen=True):
    """Who has a token."""

    accessor: str
    """Names the token, and lets nobody in."""
    rights: Authorizer


class UnknownTokenError(SvcmeshError):
    """There is no token with this secret, or it has expired or was revoked."""

    http_status = 403

    def __init__(self) -> None:
        super().__init__(NOT_FOUND)


class AclUnavailableError(SvcmeshError):
    """No server can be asked about a token: this is neither yes nor no."""

    http_status = 500

    def __init__(self) -> None:
        super().__init__("No server can be asked about this token now")


UNKNOWN: Final = ResolvedToken("unknown token", Authorizer(()))
"""Who shows a token that nobody knows, while nobody is refused."""
NOT_FOUND_YET: Final = ResolvedToken(ANONYMOUS_ACCESSOR, Authorizer(()))
"""Who shows no token, while nobody is refused and no server says what that allows."""
LENIENT_MAX: Final = 10_000
DENIED: Final = "Permission denied"
NOT_FOUND: Final = "ACL not found"
REFUSALS: Final = (DENIED, NOT_FOUND)
"""How the texts of refusals begin, whoever refuses; Consul's clients look for these words."""


def denial(accessor: str, need: RequiredAccess) -> str:
    """Why somebody is refused, in the words of later releases of Consul."""
    who = f"token with AccessorID '{accessor}'"
    if accessor == ANONYMOUS_ACCESSOR:
        who = "anonymous token"
    what = f"{need.resource.value}:{need.access.name.lower()}"
    of = f' on "{need.name}"' if need.name else ""
    return f"{DENIED}: {who} lacks permission '{what}'{of}"


class TokenSource(Protocol):
    """Who has which token."""

    def known(self, secret: str) -> ResolvedToken | None:
        """Who it is, as far as that is known here at this moment."""

    async def find(self, secret: str) -> ResolvedToken | None:
        """Who it is, after asking if need be; None: there is no such token.

        Raises:
            AclUnavailableError: Nobody can be asked.
        """

    async def find_accessor(self, accessor: str) -> ResolvedToken | None:
        """Who has a token that is known by its accessor.

        Raises:
            AclUnavailableError: As `find`.
        """

    def secret_of(self, accessor: str) -> str | None:
        """The secret of a token, if that is known here."""

    async def find_secrets(self, accessors: Collection[str]) -> Mapping[str, str]:
        """Secrets by accessor, after asking if need be; without those that nobody tells."""

    def left_s(self, secret: str) -> float | None:
        """How long a token goes on, of which `find` has just said who has it; None: without end."""


class OwnBearer:
    """What one of the agent's own tokens may do, kept up to date by `look`."""

    def __init__(self, find: Callable[[], Awaitable[ResolvedToken]]) -> None:
        self._find = find
        self.bearer: ResolvedToken | None = None
        """None: nobody can say now. `UNKNOWN`: the token has ended."""
        self._listeners: list[Callable[[], None]] = []

    @property
    def rights(self) -> Authorizer | None:
        """What it may do; None: nobody can say now."""
        return None if self.bearer is None else self.bearer.rights

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever it may do something else."""
        self._listeners.append(on_change)

    async def look(self) -> None:
        """See what it may do now."""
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
        """Nobody has said yet what it may do."""
        if self.bearer is not None:
            self.bearer = None
            self.tell()

    def tell(self) -> None:
        """Have all who depend on it look anew."""
        for on_change in self._listeners:
            on_change()


class AclResolver:
    """Says of a secret who has it."""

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
        """Begin.

        Args:
            tokens: The agent's own.
            source: Knows all others.
            node_name: Of the agent.
            is_lenient: Whether nothing is refused now (`acl.enforce`).
            recall: On a server that nobody leads, says who had a secret by what is on its disk.
            asks_others: Whether rights may be undecided now (`deferred_authorizer.py`).
        """
        self.denials = Denials(time.time)
        """What tokens lack."""
        self.refusals = DenialLog(self.denials, time.monotonic)
        self.recall = recall
        self._is_lenient, self._asks_others = is_lenient, asks_others
        self._lenient: dict[str, ResolvedToken] = {}
        """While nothing is refused: who was asked about, by accessor."""
        self._edition = 0
        """Rises when they are forgotten."""
        self._has_hidden = False
        """Whether something was hidden from who cannot have a token, since then."""
        self.tokens, self._source = tokens, source
        self._recovery = ResolvedToken("agent-master-token", _recovery_rights(node_name))
        self._both = self._recovery, self._recovery
        """A token that has the same secret, and what both together may do."""
        self.default = OwnBearer(lambda: self.find(tokens.default))
        """Who asks and cannot have a token, as by DNS."""
        self.agent = OwnBearer(lambda: self.find(tokens.agent))
        """The agent itself."""

    @property
    def asks_others(self) -> bool:
        """Whether somebody else has to be asked what a token may do."""
        return self._asks_others()

    @property
    def by_default(self) -> Authorizer | None:
        """What requests may do that cannot have a token, as those of DNS; None: not known now."""
        return self.default.rights

    def known(self, secret: str, *, of_agent: bool = False) -> ResolvedToken | None:
        """Who has a secret, if that is known at once; `find` will know more.

        `of_agent`: asked about this agent itself, which `acl.tokens.agent_master` is for.
        """
        bearer = self._source.known(secret or ANONYMOUS)
        if of_agent and self._is_recovery(secret):
            if bearer is not None:
                bearer = self._with_recovery(bearer)
            elif not self.tokens.has_shared_recovery:
                bearer = self._recovery
        return self._leniently(bearer) if bearer is not None and self._is_lenient() else bearer

    async def find(self, secret: str, *, of_agent: bool = False) -> ResolvedToken:
        """Who has a secret; without one, who is anonymous.

        Raises:
            UnknownTokenError: Nobody.
            AclUnavailableError: Nobody can be asked.
        """
        if (known := self.known(secret, of_agent=of_agent)) is not None:
            return known
        secret = secret or ANONYMOUS
        if of_agent and self._is_recovery(secret):
            bearer = None
            with suppress(AclUnavailableError):
                bearer = await self._source.find(secret)
            found = self._recovery if bearer is None else self._with_recovery(bearer)
            return self._leniently(found) if self._is_lenient() else found
        return await self._found(self._source.find(secret), is_anonymous=secret == ANONYMOUS)

    def _leniently(self, bearer: ResolvedToken) -> ResolvedToken:
        known = self._lenient.get(bearer.accessor)
        if known is not None and strict(known.rights) is bearer.rights:
            return known
        rights = PermissiveAuthorizer(
            bearer.rights, bearer.accessor, self.denials, edition=self._edition
        )
        if len(self._lenient) >= LENIENT_MAX:
            self._lenient.clear()
        found = self._lenient[bearer.accessor] = ResolvedToken(bearer.accessor, rights)
        return found

    async def find_accessor(self, accessor: str) -> ResolvedToken:
        """Who has the token with this accessor.

        Raises:
            UnknownTokenError, NotKnownNowError: As `find`.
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
            return self._leniently(bearer or (NOT_FOUND_YET if is_anonymous else UNKNOWN))
        if bearer is None:
            raise UnknownTokenError
        return bearer

    def refuse(self, bearer: ResolvedToken, need: RequiredAccess, what: str) -> str:
        """Leave a trace of a refusal, and say why; `what` is refused, and where that comes from."""
        why = denial(bearer.accessor, need)
        # What is let in elsewhere is noted there, and the agent's own token cannot be given rules.
        is_noted = isinstance(bearer.rights, PermissiveAuthorizer) or bearer is self._recovery
        trace = self.refusals.log if is_noted else self.refusals.note
        trace(bearer.accessor, need, f"refused {what}", why)
        return why

    def hide(self, bearer: ResolvedToken, need: RequiredAccess, what: str) -> None:
        """Leave a trace of a question that is answered as if there were nothing."""
        if not isinstance(bearer.rights, PermissiveAuthorizer):
            why = denial(bearer.accessor, need)
            self.refusals.note(bearer.accessor, need, f"found nothing for {what}", why)

    def hide_by_default(self, need: RequiredAccess, what: str) -> None:
        """Leave a trace, as `hide`, for a client that cannot have a token."""
        self._has_hidden = True
        if self.default.bearer is not None:
            self.hide(self.default.bearer, need, what)

    async def hide_from_token(self, secret: str, need: RequiredAccess, what: str) -> None:
        """Like `hide`, for a client that is known by its token's secret."""
        try:
            self.hide(await self.find(secret), need, what)
        except UnknownTokenError as error:
            self.refusals.note_unknown(what, f"found nothing for {what}", str(error))
        except AclUnavailableError:
            pass  # It is not known which token to attribute this to.

    async def callers_sight(self) -> ResultFilter:
        """What of the catalog is seen by whoever has made the call that is being worked on.

        Also by a server of another data center: that has no part in our tokens.
        """
        try:
            return ResultFilter((await self.find(TOKEN.get() or "")).rights)
        except (UnknownTokenError, AclUnavailableError):
            return ResultFilter(Authorizer(()))

    def secret_of(self, accessor: str) -> str | None:
        """The secret of a token, where it is known: on servers."""
        return self._source.secret_of(accessor)

    async def find_secrets(self, accessors: Collection[str]) -> Mapping[str, str]:
        """Secrets by accessor, as far as whoever makes this request may see them."""
        return await self._source.find_secrets(accessors)

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever `by_default` is another."""
        self.default.listen(on_change)

    async def put_own(self, kind: TokenKind, secret: str) -> None:
        """Set one of the agent's own tokens; it counts when this returns.

        Raises:
            StorageError: The disk refuses. It counts all the same.
        """
        try:
            await self.tokens.put(kind, secret)
        finally:
            await self.look()

    async def own_left_s(self) -> dict[TokenKind, float]:
        """Those of the agent's own tokens that end, and in how many seconds; 0: nobody knows it."""
        found = dict[TokenKind, float]()
        for kind in (TokenKind.DEFAULT, TokenKind.AGENT, TokenKind.REPLICATION):
            if not (secret := self.tokens.get(kind)):
                continue
            try:
                bearer = await self._source.find(secret)
            except AclUnavailableError:
                continue
            left_s = None if bearer is None else self._source.left_s(secret)
            # One for replication may be known only where it replicates from.
            if left_s is not None or (bearer is None and kind is not TokenKind.REPLICATION):
                found[kind] = left_s or 0.0
        return found

    async def run(self) -> None:
        """Keep up to date what our own tokens may do, and say what was refused."""
        while True:
            for _ in range(LOOKS_TO_NOTE):
                await self.look()
                self.refusals.sum_up()
                await asyncio.sleep(LOOK_S)
            self.note_again()

    def note_again(self) -> None:
        """Have answers that are kept made anew: who still lacks something would not be noticed."""
        self._lenient, self._edition = {}, self._edition + 1
        if self._has_hidden:
            self._has_hidden = False
            self.default.tell()

    def forget_own(self) -> None:
        """Know nothing of our own tokens until the next look: somebody else judges them now."""
        self.default.forget()
        self.agent.forget()

    async def look(self) -> None:
        """See what our own tokens may do now."""
        await self.default.look()
        await self.agent.look()

    def _with_recovery(self, bearer: ResolvedToken) -> ResolvedToken:
        """Who has a token whose secret is that for this agent, too."""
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
