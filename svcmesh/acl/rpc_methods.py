"""Methods that agents call of each other at port 8300, each with what it takes of its caller.

A call names the token that it is made for (`net/rpc/token_context.py`). One that names none is a server's own,
which has shown that it is one. Who stands before the methods is `agent/rpc_authorization.py`.
"""

from collections.abc import Awaitable, Callable, Mapping
from enum import Enum, auto
from typing import Final, Protocol

from msgspec import Struct

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.net.rpc import Body
from svcmesh.net.rpc.serving import Reply

Handler = Callable[[Body, float], Awaitable[Body]]
Missing = Callable[[Authorizer, Body], RequiredAccess | None]
"""What is not allowed of a call. The body may be of any form: the method refuses a wrong one."""


class AllowedCallers(Enum):
    """Who may call a method, if no right is needed."""

    ALL = auto()
    """Everybody; or it is judged where it is answered."""
    SERVERS = auto()
    """Only servers: the answers hold all there is."""


class Caller(Protocol):
    """For whom a call is made."""

    async def rights(self) -> Authorizer:
        """What that may do now.

        Raises:
            RpcError: Nobody knows the token.
        """

    def check(self, need: RequiredAccess | None) -> None:
        """Go on if nothing is missing.

        Raises:
            RpcError: It is refused.
        """

    def refusal(self, need: RequiredAccess) -> str:
        """What a refusal says; it leaves a trace."""


class SelfAuthorizing(Struct, frozen=True):
    """A method that looks itself at what its caller may do and see."""

    handler: Callable[[Caller, Body, float], Awaitable[Body]]
    """What answers, in place of `RpcMethod.handler`."""


class RpcMethod(Struct, frozen=True):
    """A method: it gets the body and the seconds left, and returns the answer."""

    handler: Handler
    takes: AllowedCallers | Missing | SelfAuthorizing
    direct: Callable[[Body, Reply], bool] | None = None
    """Answers without a task, if it can (`rpc.Methods`)."""


class RpcNotification(Struct, frozen=True):
    """A method without an answer."""

    handler: Callable[[Body], None]
    takes: AllowedCallers


Offers = Mapping[str, RpcMethod | RpcNotification]
"""By name."""


def takes(resource: Resource, access: AccessLevel) -> Missing:
    """Let in whoever has a right."""
    need = RequiredAccess(resource, access)
    return lambda rights, _: rights.missing(need)


def takes_named(resource: Resource) -> Missing:
    """Let in whoever may write what the first word of the body names."""

    def missing(rights: Authorizer, body: Body) -> RequiredAccess | None:
        name = body[0] if isinstance(body, list) and body and isinstance(body[0], str) else ""
        return rights.missing(RequiredAccess(resource, AccessLevel.WRITE, name))

    return missing


takes_node: Final = takes_named(Resource.NODE)
"""For the agent of that node."""
