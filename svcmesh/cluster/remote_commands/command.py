"""An errand, and why one was not done."""

from enum import StrEnum
from typing import Final

from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import RpcError

SEND: Final = "errand.send"
"""Asks a server to have one done: [errand, how many servers have passed it on]."""
FETCH: Final = "errand.fetch"
"""Waits at a server for one: [node, what came of the last]; answers `DispatchedCommand`, or None."""


class Action(StrEnum):
    """What is to be done. Later releases may know more."""

    BEGIN_MAINTENANCE = "maintenance.begin"
    END_MAINTENANCE = "maintenance.end"
    DEREGISTER = "deregister"


class RemoteCommand(Struct, frozen=True, array_like=True):
    """Something that the agent of a node is to do."""

    node: str
    action: str
    """One of `Action`, or of a later release."""
    service_id: str = ""
    """Empty: it is about the whole node."""
    reason: str = ""
    ends_utc: float = 0.0
    """When maintenance ends by itself; 0: it does not."""


class DispatchedCommand(Struct, frozen=True, array_like=True):
    """An errand on its way to who does it."""

    id: int
    errand: RemoteCommand
    accessor: str = ""
    """Of the token that it is for; empty: there is no access control at the server."""


class Outcome(Struct, frozen=True, array_like=True):
    """What came of one; without a code it is done."""

    id: int
    code: str = ""
    text: str = ""


DENIED: Final = "denied"
UNKNOWN_SERVICE: Final = "unknown-service"
FAILED: Final = "failed"
"""Also for what a release does not know."""
UNREACHED: Final = "unreached"
"""Nobody was told."""
UNCONFIRMED: Final = "outcome-unknown"


class RemoteCommandError(SvcmeshError):
    """It was not done, or nobody knows; `code` is one of the above."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code, self.text = code, text
        self.http_status = {DENIED: 403, UNKNOWN_SERVICE: 404}.get(code, 500)

    def for_rpc(self) -> RpcError:
        """For who has sent it from another agent."""
        return RpcError(self.code, self.text)
