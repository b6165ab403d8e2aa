"""The RPCs of the lookup statistics, from agents to servers."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from svcmesh.acl.rpc_methods import LenientNodeRpc
from svcmesh.catalog.history.departures import Departure
from svcmesh.diagnostics.lookups.table import Text, Time

FAILING_CLIENTS_MAX: Final = 10_000
ASKED_NAMES_MAX: Final = 10_000


class LookupReport(LenientNodeRpc[bool], frozen=True):
    """Reports an agent's rows to a server, or only that nothing has changed.

    The response is False if the server lacks an earlier report and therefore needs all rows.
    """

    METHOD = "lookups.report"

    number: int
    """One more than in the previous report. An agent starts at a random number."""
    is_complete: bool
    """Whether the report has all rows, instead of those that changed since the previous one."""
    now_utc: Time
    """The agent's clock, from which the server converts the report's times to its own."""
    packed: bytes
    """A packed `Snapshot`. Empty if the agent has stopped recording and deleted its rows."""


class FailingClient(Struct, frozen=True, array_like=True, gc=False):
    """A client whose latest lookup was for a service that is down or was deregistered."""

    service: Text
    is_deregistered: bool
    client: Text
    node: str
    """The client's node, or empty if it has none."""
    agent: str
    age_s: Annotated[int, Meta(ge=0)]
    """The time since the lookup."""


class ListFailingClients(LenientNodeRpc[list[FailingClient]], frozen=True):
    """Asks a server for the most recent `FAILING_CLIENTS_MAX` failing clients, for diagnostics.

    The calling agent filters them by the token of each request that it serves.
    """

    METHOD = "lookups.failing"


class AskedName(Struct, frozen=True, array_like=True, gc=False):
    """A name that clients keep looking up, although their latest lookups may have failed."""

    name: Text
    service: Text
    left_s: Time
    """How much longer the name counts as in use without another lookup."""
    departure: Departure | None = None
    """How instances last left the name, as far as the server and its clients' agents know."""
    is_denied: bool = False
    """Whether ACLs hide the name from a DNS client that has resolved it before."""
    failing_since_utc: Time = 0
    """When the lookups of its clients began to fail, or 0 if unknown."""


class ListAskedNames(LenientNodeRpc[list[AskedName]], frozen=True):
    """Asks a server for up to `ASKED_NAMES_MAX` names that may be outages.

    The calling agent checks them against its own catalog, and filters them by each request's token.
    """

    METHOD = "lookups.asked"
