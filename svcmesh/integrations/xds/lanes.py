"""Lanes: groups of inbound connections that a sidecar can close separately. No I/O.

When an intention newly denies a caller, its open connections must be closed. Envoy cannot close a
single connection on request. It can only drain a filter chain, which it does when the chain
changes. The inbound listener therefore has several identical chains, called lanes. Draining a lane
disconnects every caller in it, including allowed ones, and leaves the other lanes alone.

A calling sidecar selects a lane through SNI, by a hash of its service name. All other clients use
the shared lane. Every lane applies the same authorization, so selecting one grants nothing.

The lanes are fixed because a connection cannot move: a lane that was created for a caller on demand
would be too late for the connections that the caller had already opened.
"""

from typing import Final
from zlib import crc32

LANES: Final = tuple(f"lane{number}" for number in range(32))
SHARED: Final = "shared"

_SUFFIX: Final = ".svcmesh"


def lane_of(caller: str) -> str:
    """Return the inbound filter chain (lane) that sidecars of the service `caller` connect to."""
    return LANES[crc32(caller.lower().encode()) % len(LANES)]


def server_name(lane: str) -> str:
    """Return the SNI value that selects the inbound filter chain `lane`."""
    return lane + _SUFFIX


def selected_lane(name: str) -> str:
    """Return the inbound filter chain (lane) that an SNI value selects, by default `SHARED`."""
    lane = name.lower().removesuffix(_SUFFIX)
    return lane if lane in LANES and name.lower() == server_name(lane) else SHARED
