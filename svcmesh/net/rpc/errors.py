"""Errors with which an RPC call can fail."""

from enum import StrEnum

from svcmesh.errors import SvcmeshError


class ErrorCode(StrEnum):
    """The codes of error responses. Agents of other releases match on their values."""

    UNKNOWN_METHOD = "unknown-method"
    """The agent does not offer the method, usually because it runs an earlier release."""
    NOT_A_SERVER = "not-a-server"
    OVERLOADED = "overloaded"
    REFUSED = "refused"
    """The request is malformed, denied or otherwise rejected, and had no effect."""
    NO_LEADER = "no-leader"
    """The server has no Raft leader, or cannot read the ACL or mesh state. Nothing was changed."""
    INTERNAL = "internal"
    """The handler failed unexpectedly, possibly after it had an effect."""
    TOO_LARGE = "too-large"
    """The handler ran, but its response cannot be sent."""
    OUTCOME_UNKNOWN = "outcome-unknown"

    # Calls between datacenters.
    NO_PATH = "no-path"
    UNREACHABLE = "unreachable"
    MINORITY = "minority"
    """The server does not see most of its datacenter's servers, or lags after a restart, and the
    caller prefers a current one."""
    VOID = "void"
    """The write was not applied and never will be."""
    FORGOTTEN = "forgotten"
    """The server cannot know whether the write arrived."""

    # Tokens and certificates.
    NOT_KNOWN_NOW = "not-known-now"
    """The server cannot resolve the token, but another server may."""
    UNSIGNED = "unsigned"
    """No CA is available, or it cannot sign the request."""
    BUSY = "busy"

    # Prepared queries.
    QUERY_NOT_FOUND = "query-not-found"
    QUERY_UNAVAILABLE = "query-unavailable"
    """The server could not query a failover datacenter. The server itself is reachable."""

    # Remote commands.
    DENIED = "denied"
    UNKNOWN_SERVICE = "unknown-service"
    FAILED = "failed"
    """The command failed, or the target agent's version does not support it."""
    UNREACHED = "unreached"
    """The command did not reach the target agent."""


class RpcError(SvcmeshError):
    """The peer responded to an RPC call with an error.

    `code` is an `ErrorCode`, or a code of a later release. Whether the call had any effect depends
    on the code.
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
