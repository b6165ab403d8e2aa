"""The messages and errors of remote commands."""

from enum import StrEnum
from typing import Final

from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import RpcError

SEND: Final = "errand.send"
"""The RPC that submits a command to a server: [command, number of times forwarded]."""
FETCH: Final = "errand.fetch"
"""The long-poll RPC: [node, previous outcome]. Returns a `DispatchedCommand` or None."""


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


DENIED: Final = "denied"
UNKNOWN_SERVICE: Final = "unknown-service"
FAILED: Final = "failed"
"""Also used for actions that the target's version does not support."""
UNREACHED: Final = "unreached"
"""The command did not reach the target agent."""
UNCONFIRMED: Final = "outcome-unknown"


class RemoteCommandError(SvcmeshError):
    """A remote command failed or its outcome is unknown, as indicated by `code`."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code, self.text = code, text
        self.http_status = {DENIED: 403, UNKNOWN_SERVICE: 404}.get(code, 500)

    def for_rpc(self) -> RpcError:
        """Convert to an RPC error for the agent that submitted the command."""
        return RpcError(self.code, self.text)
