"""Errors with which an RPC call can fail."""

from typing import Final

from svcmesh.errors import SvcmeshError

NO_LEADER: Final = "no-leader"
"""The error code of a server that has no Raft leader, or cannot read the ACL or mesh state.

The call had no effect.
"""


class RpcError(SvcmeshError):
    """The peer responded to an RPC call with an error.

    `code` is a stable identifier that the method defines, or a generic one such as
    `unknown-method`, `overloaded` or `internal`. Whether the call had any effect depends on the
    code.
    """

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code, self.text = code, text


class RpcRefusedError(SvcmeshError):
    """The RPC call was not sent, so it had no effect.

    Typically the peer is unreachable, the connection was rejected, or too many calls are pending.
    """

    def __init__(self, text: str, *, is_listening: bool | None = None, reason: str = "") -> None:
        super().__init__(text)
        self.is_listening = is_listening
        """Whether a process accepts connections at the address. None if that is unknown."""
        self.reason = reason
        """The reason code if the connection was rejected (see `security.py`), otherwise empty."""


class RpcClosedError(SvcmeshError):
    """The connection closed before the response arrived. The call may have been executed."""


class RpcTimeoutError(SvcmeshError):
    """No response arrived before the deadline. The call may have been executed."""


class OutcomeUnknownError(SvcmeshError):
    """A write was not confirmed, because its server was lost or the request timed out.

    The write may or may not have been applied.
    """

    http_status = 500
