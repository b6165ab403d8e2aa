"""Answers from the catalog are whole, or say that they are not.

Until this agent knows what the others know, who asks it waits, and then gets an error: programs
write into their configuration what a list leaves out. An agent that reaches no other answers with
what it has, and says so in headers.
"""

import asyncio
from collections.abc import Mapping
from typing import Final, NamedTuple

from svcmesh.api.components import Call
from svcmesh.net.http.messages import ApiError

WAIT_S: Final = 10.0
"""For the catalog. An agent that finds nobody counts as alone by then."""
ALONE: Final = "X-Svcmesh-Alone"


class NotReadyError(ApiError):
    """The catalog is not in sync yet: others may know more."""

    def __init__(self) -> None:
        super().__init__(500, "The catalog is not in sync yet")


async def whole_catalog(call: Call) -> None:
    """Return when the catalog is whole.

    Raises:
        NotReadyError: It is not, and somebody else may answer or time is over.
    """
    readiness = call.parts.readiness
    if readiness.is_ready:
        return
    # Another data center has other servers of ours to ask.
    if call.origin is not None or not await readiness.wait(WAIT_S):
        raise NotReadyError


class Contact(NamedTuple):
    """How far an answer can be relied on, in Consul's words.

    There a server that has lost its leader says how old its knowledge may be. The catalog has no
    leader to lose: what counts is whether there are other agents.
    """

    has_leader: bool
    last_contact_ms: int
    headers: Mapping[str, str]
    """The same as header fields."""


def contact_headers(has_leader: bool, last_contact_ms: int) -> dict[str, str]:
    """Header fields that say how far an answer can be relied on."""
    return {
        "X-Consul-KnownLeader": "true" if has_leader else "false",
        "X-Consul-LastContact": str(last_contact_ms),
    }


def contact_json(has_leader: bool, last_contact_ms: int, consistency: str) -> dict[str, object]:
    """The same for answers that have it in their bodies."""
    return {
        "Index": 0,
        "LastContact": last_contact_ms,
        "KnownLeader": has_leader,
        "ConsistencyLevel": consistency,
    }


_IN_CONTACT: Final = Contact(True, 0, contact_headers(True, 0))


def contact(call: Call) -> Contact:
    """How far an answer of now can be relied on."""
    readiness = call.parts.readiness
    if not readiness.is_alone:
        return _IN_CONTACT
    silent_ms = int(readiness.silent_s(asyncio.get_running_loop().time()) * 1000)
    return Contact(False, silent_ms, {**contact_headers(False, silent_ms), ALONE: "true"})
