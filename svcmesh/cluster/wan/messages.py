"""The methods, bodies and error codes of cross-datacenter RPC.

| RPC | body | response | handled by |
| --- | --- | --- | --- |
| `dc.forward` | `Request` | the method's | a local server, which calls a remote one |
| `dc.call` | `Request` | the method's | a server in the target datacenter |
| `dc.ping` | none | `Ticket`; none from 1.0.0 | any server |
| `dc.link` | [datacenter] | `Link` | a local server |
| `dc.route` | [datacenter] | `Route`; none if the remote server runs 1.0.0 | a local server |
| `dc.write` | `Write` | the method's | either |
| `dc.outcome` | `OutcomeQuery` | `Outcome` | either |
| `dc.settle` | [datacenter, request ID, age in s] | the method's | either |

Servers of 1.0.0 lack `dc.link`, `dc.route`, `dc.write` and `dc.outcome`. A write that involves
one is sent as a `Request`, and `dc.settle` fetches its result if the response is lost.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import Address, Body, OutcomeUnknownError, RpcError

FORWARD, CALL, SETTLE = "dc.forward", "dc.call", "dc.settle"
PING, LINK = "dc.ping", "dc.link"
ROUTE, WRITE, OUTCOME = "dc.route", "dc.write", "dc.outcome"
CANCEL: Final = "dc.cancel"
"""A notification that cancels the read with the given request ID."""

NO_PATH: Final = "no-path"
UNREACHABLE: Final = "unreachable"
UNKNOWN: Final = "outcome-unknown"
OVERLOADED: Final = "overloaded"
REFUSED: Final = "refused"
VOID: Final = "void"
"""The error code for a write that was not applied and never will be."""
FORGOTTEN: Final = "forgotten"
"""The error code for a write whose server cannot know whether it arrived."""
NOT_DONE: Final = frozenset({NO_PATH, UNREACHABLE, OVERLOADED})
"""Error codes meaning that the request had no effect and can be retried on another server."""

UNCONFIRMED: Final = "did not confirm the write, which may have happened"
"""The documented text by which clients recognize a write with an unknown outcome."""

ID_BYTES_MAX: Final = 64
"""Request IDs are limited in size because thousands are cached."""
SECONDS_MAX: Final = 86_400.0

RequestId = Annotated[bytes, Meta(max_length=ID_BYTES_MAX)]
_Seconds = Annotated[float, Meta(ge=0.0, le=SECONDS_MAX)]


class Request(Struct, frozen=True, array_like=True):
    """An RPC request for a remote datacenter."""

    datacenter: str
    method: str
    body: Body
    id: RequestId
    is_write: bool
    waits_s: float
    """How long the request may block, as in a blocking query."""


class Link(Struct, frozen=True, array_like=True):
    """The measurements of the path to a server or datacenter."""

    round_trip_s: _Seconds = 0.0
    idle_s: _Seconds = SECONDS_MAX
    """The time since a slow transfer last advanced (`net/rpc/progress.py`)."""


class Ticket(Struct, frozen=True, array_like=True):
    """Proves that a write was created after a certain moment in the life of one server process."""

    boot_id: RequestId
    issued_at: float
    """The time on the issuer's monotonic clock. No other agent interprets it."""


class Route(Struct, frozen=True, array_like=True):
    """The remote server that a write is sent to, and a ticket from that server."""

    server: Address
    ticket: Ticket


class Write(Struct, frozen=True, array_like=True):
    """A write that only the issuer of `ticket` can apply."""

    request: Request
    ticket: Ticket
    forward_to: Address | None = None
    """The issuer, if the receiver is to forward the write. It is never forwarded twice."""


class OutcomeQuery(Struct, frozen=True, array_like=True):
    """Asks for the outcome of a `Write`, and voids the write if it has not arrived."""

    datacenter: str
    id: RequestId
    ticket: Ticket
    forward_to: Address | None = None


class Outcome(Struct, frozen=True, array_like=True):
    """The result or error of a write.

    The error is part of the body, so that it cannot be confused with a failure of the query.
    """

    result: Body = None
    error_code: str = ""
    error_text: str = ""


def from_rpc(error: RpcError) -> SvcmeshError:
    """Convert an error response to the exception that it stands for."""
    match error.code:
        case "no-path":
            return NoPathError()
        case "unreachable":
            return UnreachableError()
        case "outcome-unknown":
            return OutcomeUnknownError(error.text)
        case _:
            return error
