"""The base classes with which every RPC is declared once, for its callers and its handler.

A subclass's fields, in their order, are the request on the wire. A receiver ignores appended
fields. RPCs that require an ACL permission use the subclasses in `acl/rpc_methods.py`.
"""

from collections.abc import Awaitable, Callable, Mapping
from enum import Enum, auto
from functools import cache
from types import NoneType
from typing import Any, ClassVar, Self, get_args

from msgspec import Struct
from msgspec.structs import astuple

from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import read_untrusted
from svcmesh.net.rpc.errors import ErrorCode, RpcError
from svcmesh.net.rpc.frames import Body

Address = tuple[str, int]
"""Host and port."""

type Reply[Result] = Callable[[Result | RpcError], None]
"""Sends the response or the error of a call that is handled without a task."""


class AllowedCallers(Enum):
    """The agents that may send an RPC. `agent/rpc/rpc_authorization.py` enforces this."""

    SERVERS = auto()
    """Only servers."""
    AUTHORIZED = auto()
    """Servers, and agents with a sufficient ACL token. Set by `acl/rpc_methods.py`."""
    ALL = auto()
    """Any agent. The docstring of the RPC must say why that is safe."""


class RpcMessage(Struct, frozen=True, array_like=True):
    """A call or notification from one agent to another."""

    METHOD: ClassVar[str]
    """The name on the wire."""
    CALLERS: ClassVar[AllowedCallers] = AllowedCallers.SERVERS
    IS_BARE: ClassVar[bool] = False
    """Whether the body is the only field itself, or None without a field, instead of an array.

    This is the format of some released RPCs. Their receivers accept an array too.
    """

    def body(self) -> object:
        """Return the value that represents this message on the wire."""
        return next(iter(astuple(self)), None) if self.IS_BARE else self

    @classmethod
    def from_body_untrusted(cls, body: Body) -> Self:
        """Validate and convert a received body.

        Raises:
            DecodeError: The body is malformed.
        """
        if cls.IS_BARE and not isinstance(body, list):
            body = [body]
        message: Self = read_untrusted(body, cls, cls.METHOD)
        return message


class RpcMethod(Struct, frozen=True):
    """A message type and its handlers. `handled_by` creates one, and checks their types."""

    message: type[RpcMessage]
    handler: Callable[..., Any]
    direct: Callable[[Any, Reply[Any]], bool] | None = None

    def request_untrusted(self, body: Body) -> RpcMessage:
        """Decode the body of a call. Raise RpcError, for the caller, if it is malformed."""
        try:
            return self.message.from_body_untrusted(body)
        except DecodeError as error:
            raise RpcError(ErrorCode.REFUSED, str(error)) from error


RpcMethods = Mapping[str, RpcMethod]
"""The RPCs that a component handles, by their names on the wire."""


class Notification(RpcMessage, frozen=True):
    """A one-way message, which has no response and may be lost."""

    @classmethod
    def handled_by(cls, handler: Callable[[Self], None]) -> RpcMethods:
        """Return the method table in which `handler` receives these notifications."""
        return {cls.METHOD: RpcMethod(cls, handler)}


class Rpc[Result](RpcMessage, frozen=True):
    """A request, with the type of its response. `RpcPool.call` sends it.

    The response is validated against that type. Declare the rows of a large one as `Any`, which is
    neither checked nor copied.
    """

    @property
    def is_read(self) -> bool:
        """Whether this is a client's read, which may block for long.

        Reads never take a connection's last slots, and end on the server when their caller leaves.
        """
        return False

    @classmethod
    def response_untrusted(cls, body: Body) -> Result:
        """Validate and convert a received response. If its type is None, ignore its content.

        Raises:
            DecodeError: The response is malformed.
        """
        form = _response_type(cls)
        response: Result = read_untrusted(None if form is NoneType else body, form, cls.METHOD)
        return response

    @classmethod
    def handled_by(
        cls,
        handler: Callable[[Self, float], Awaitable[Result]],
        direct: Callable[[Self, Reply[Result]], bool] | None = None,
    ) -> RpcMethods:
        """Return the method table in which `handler` serves this RPC.

        `handler` receives the request and the seconds until the caller's deadline. `direct` is a
        fast path without a task, which is tried first (see `Methods.direct`).
        """
        return {cls.METHOD: RpcMethod(cls, handler, direct)}


@cache
def _response_type(request_type: type) -> object:
    """Return the type argument in a declaration such as `class Sign(Rpc[bytes])`."""
    # `__orig_bases__` is inherited, so this also works for a subclass of `Sign`.
    return get_args(request_type.__orig_bases__[0])[0]  # type: ignore[attr-defined]
