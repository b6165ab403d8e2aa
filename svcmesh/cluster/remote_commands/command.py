"""The messages and errors of remote commands."""

from enum import StrEnum

from msgspec import Struct

from svcmesh.acl.rpc_methods import LenientNodeRpc
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import AllowedCallers, ErrorCode, Rpc, RpcError


class Action(StrEnum):
    """The action of a remote command. Newer versions may add more."""

    BEGIN_MAINTENANCE = "maintenance.begin"
    END_MAINTENANCE = "maintenance.end"
    DEREGISTER = "deregister"


class RemoteCommand(Struct, frozen=True, array_like=True):
    """A command for the agent on `node` to execute."""

    node: str
    action: str
    """An `Action` value, or an action from a newer version."""
    service_id: str = ""
    """Empty if the command applies to the whole node."""
    reason: str = ""
    ends_utc: float = 0.0
    """When maintenance mode expires; 0 means never."""


class DispatchedCommand(Struct, frozen=True, array_like=True):
    """A remote command as a server delivers it to the target agent."""

    id: int
    command: RemoteCommand
    accessor: str = ""
    """The accessor ID of the caller's token; empty if ACLs are disabled on the server."""


class Outcome(Struct, frozen=True, array_like=True):
    """The result of a remote command. An empty `code` means success."""

    id: int
    code: str = ""
    text: str = ""
    is_confirmed: bool = True
    """Whether the leader has confirmed the change."""


class SubmitCommand(Rpc[bool | None], frozen=True):
    """Asks a server to deliver a command. The target agent authorizes it."""

    METHOD = "errand.send"
    CALLERS = AllowedCallers.ALL

    command: RemoteCommand
    passed: int
    """The number of servers that have already handled the command."""


class PollCommand(LenientNodeRpc[DispatchedCommand | None], frozen=True):
    """A client agent's long poll for its next command. The response is None on a timeout."""

    METHOD = "errand.fetch"
    # Denying the response would lose its command, for example after the agent's token was rotated.
    IS_WRITE = True

    last: Outcome | None
    """The outcome of the previous command."""


class RemoteCommandError(SvcmeshError):
    """A remote command failed or its outcome is unknown, as indicated by `code`."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code, self.text = code, text
        statuses: dict[str, int] = {ErrorCode.DENIED: 403, ErrorCode.UNKNOWN_SERVICE: 404}
        self.http_status = statuses.get(code, 500)

    def for_rpc(self) -> RpcError:
        """Convert to an RPC error for the agent that submitted the command."""
        return RpcError(self.code, self.text)
