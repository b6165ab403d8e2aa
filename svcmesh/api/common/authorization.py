"""Who makes a request, and what that may do and see: what endpoints ask about access control.

What each endpoint takes is said where it is added. Without access control nobody is asked, and all
is allowed.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.denials import strict
from svcmesh.acl.resolver import AclResolver, AclUnavailableError, ResolvedToken, UnknownTokenError
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.api.components import Call
from svcmesh.diagnostics.detectors.backups import SERVICE as SNAPSHOT_AGENT
from svcmesh.net.http.messages import ApiError, described
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

TOKEN_HEADER: Final = "x-consul-token"  # noqa: S105 -- the name of a field
FILTERED_HEADER: Final = "X-Consul-Results-Filtered-By-ACLs"
OF_AGENT: Final = ("/v1/agent/", "/v1/event/list")
"""Paths that begin so are about the agent itself, which its `agent_master` token is for."""
EMERGENCY: Final = ("/v1/agent/", "/v1/operator/")
"""What is read under these paths tells how agents and servers do."""

Check = Callable[[Call], None]


Unseen = Callable[[Call, Authorizer], RequiredAccess | None]
"""What of a request may not be read, and is therefore not found."""


class AuthRequirement(Enum):
    """Who is let in at all."""

    ANYBODY = auto()
    """Also with a token that nobody knows."""
    KNOWN = auto()
    """Everybody whose token there is; who shows none is anonymous."""
    ALLOWED = auto()
    """Who has the rights that the permission names, or that the endpoint asks for."""


class Permission(Struct, frozen=True):
    """What a token needs for an endpoint."""

    check: Check | None = None
    """Raises `ApiError` before the endpoint is called."""
    about: tuple[Resource, ...] = ()
    """What the endpoint asks about; its answers are kept for all who may read the same of that."""
    unseen: Unseen | None = None
    """What is asked for by its name and may not be read: it is answered as if it were not there."""
    helps_in_need: bool = False
    """Whether the endpoint has something to say while no server can tell who asks."""
    who: AuthRequirement = AuthRequirement.ALLOWED


NOBODY: Final = ResolvedToken("", Authorizer(()))
_WHOLE_SIGHT: Final = ResultFilter(EVERYTHING)
WAY_OUT: Final = (
    "this agent reaches no server: `svcmesh doctor` and its log say why. Until then it answers "
    "about itself to acl.tokens.agent_master of its own configuration"
)


def seen(bearer: ResolvedToken, gives_token: bool, permission: Permission) -> Hashable:
    """Equal for those who may see the same of what an endpoint shows."""
    return gives_token, bearer.rights.readable_together(permission.about)


class RequestAuth:
    """Who makes a request."""

    __slots__ = ("_permission", "bearer", "gives_token", "is_judged", "judge", "secret", "sight")

    def __init__(
        self, judge: AclResolver, permission: Permission, secret: str, *, gives_token: bool
    ) -> None:
        self.judge, self._permission = judge, permission
        self.secret = secret
        """What was shown, or the agent's default token."""
        self.gives_token = gives_token
        """Whether the request has a token, as opposed to the agent's default one."""
        self.bearer = NOBODY
        self.sight = ResultFilter(NOBODY.rights)
        self.is_judged = True
        """False: no server can tell who it is, and the endpoint helps all the same."""

    def enter(self, call: Call, bearer: ResolvedToken) -> None:
        """Judge the request by what its bearer may do now.

        Raises:
            ApiError: 403.
        """
        self.bearer, self.sight = bearer, ResultFilter(bearer.rights)
        if self._permission.check is not None:
            self._permission.check(call)
        if self._permission.about:
            call.request.sight = self._seen(call, bearer)
            if (unseen := self._unseen(call, bearer)) is not None:
                hide(call, unseen)

    def _seen(self, call: Call, bearer: ResolvedToken) -> Hashable:
        found = seen(bearer, self.gives_token, self._permission)
        # Kept apart: each such request has to leave its trace, and is not answered before.
        return found if self._unseen(call, bearer) is None else (found, bearer.accessor)

    def _unseen(self, call: Call, bearer: ResolvedToken) -> RequiredAccess | None:
        return self._permission.unseen and self._permission.unseen(call, strict(bearer.rights))

    def is_still_let_in(self, call: Call) -> bool:
        """Whether the bearer may see what he could, as far as that is known at once."""
        bearer = self.judge.known(self.secret, of_agent=call.route.path.startswith(OF_AGENT))
        if bearer is None:
            return False
        return bearer.rights is self.bearer.rights or self._seen(call, bearer) == call.request.sight

    async def find(self, call: Call) -> None:
        """Find out who it is, and judge.

        Raises:
            ApiError: 403, or 500 while nobody can be asked.
        """
        of_agent = call.route.path.startswith(OF_AGENT)
        try:
            bearer = await self.judge.find(self.secret, of_agent=of_agent)
        except UnknownTokenError as error:
            refused = f"refused {described(call.request, origin=call.origin or '')}"
            self.judge.refusals.note_unknown(call.request.remote, refused, str(error))
            _record_if_backup(call)
            raise
        except AclUnavailableError as error:
            recalled = self.judge.recall(self.secret) if _is_for_emergencies(call) else None
            if recalled is None:
                if self._permission.helps_in_need:
                    self.is_judged = False
                    return
                text = f"{error}: {WAY_OUT}" if of_agent else str(error)
                raise ApiError(500, text) from error
            bearer = recalled
        self.is_judged = True
        self.enter(call, bearer)


def _is_for_emergencies(call: Call) -> bool:
    """Whether somebody looks around, or rescues what is left, when no server leads."""
    path = call.route.path
    is_read = call.request.method == "GET" and path.startswith(EMERGENCY)
    return is_read or path == "/v1/operator/raft/recover"


def given_secret(call: Call) -> str:
    """The token that a request has: `?token=`, else X-Consul-Token, else a bearer's.

    Of one that another agent has passed on, the token that it was passed on for.
    """
    if call.origin is not None:
        named = TOKEN.get()
        return "" if named is None or named == ANONYMOUS else named
    return secret_in(call.request.headers, call.params)


def secret_in(headers: Mapping[str, str], params: Mapping[str, list[str]]) -> str:
    """The token that a client's request has, by its header fields and parameters."""
    if found := params.get("token", [""])[0] or headers.get(TOKEN_HEADER, "").strip():
        return found
    kind, value, *_ = [*headers.get("authorization", "").split(), "", ""]
    return value if kind.lower() == "bearer" else ""


async def judge_again(call: Call) -> None:
    """After a wait: the token may have been revoked, or may do something else now.

    Raises:
        ApiError: 403, or 500 while nobody can be asked.
    """
    if call.asker is not None:
        await call.asker.find(call)


def is_still_let_in(call: Call) -> bool:
    """Whether the request may see the same as when it was judged, as far as is known at once."""
    return call.asker is None or call.asker.is_still_let_in(call)


def filtered_header(call: Call) -> dict[str, str]:
    """Says that something was left out of the answer; never to who gave no token.

    It would tell strangers that there is something to find.
    """
    asker = call.asker
    if asker is None or not (asker.gives_token and asker.sight.has_hidden):
        return {}
    return {FILTERED_HEADER: "true"}


def rights_of(call: Call) -> Authorizer:
    """What the request may do."""
    return EVERYTHING if call.asker is None else call.asker.bearer.rights


def sight_of(call: Call) -> ResultFilter:
    """What of the catalog the answer may show."""
    return _WHOLE_SIGHT if call.asker is None else call.asker.sight


def is_in_need(call: Call) -> bool:
    """Whether no server can tell who asks, so that the answer is what everybody may know."""
    return call.asker is not None and not call.asker.is_judged


def demand(call: Call, resource: Resource, access: AccessLevel, name: str = "") -> None:
    """Go on if this much is allowed.

    Raises:
        ApiError: 403, with what is missing.
    """
    if not rights_of(call).allows(resource, access, name):
        raise denied(call, resource, access, name)


def demand_all(call: Call, needs: Iterable[RequiredAccess]) -> None:
    """Go on if all of these are allowed.

    Raises:
        ApiError: 403, with the first that is not.
    """
    for need in needs if call.asker is not None else ():
        demand(call, *need)


def denied(call: Call, resource: Resource, access: AccessLevel, name: str = "") -> ApiError:
    """The refusal, with what is missing. It has left a trace."""
    return ApiError(403, refuse(call, RequiredAccess(resource, access, name)))


def refuse(call: Call, need: RequiredAccess) -> str:
    """Leave a trace of what is refused; the reason."""
    text: str = call.asker.judge.refuse(
        call.asker.bearer, need, described(call.request, origin=call.origin or "")
    )
    _record_if_backup(call)
    return text


def _record_if_backup(call: Call) -> None:
    if call.request.headers.get("user-agent") == SNAPSHOT_AGENT:
        call.parts.record_denied_backup()


def hide(call: Call, need: RequiredAccess) -> None:
    """Leave a trace of what is answered as if it were not there."""
    call.asker.judge.hide(
        call.asker.bearer, need, described(call.request, origin=call.origin or "")
    )
