"""Keeps a picker up to date from a service watch, a disk cache and network coordinates."""

import asyncio
import logging
import math
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

from svcmesh.client.cachefile import CacheFile
from svcmesh.client.errors import (
    ClientClosedError,
    ClientError,
    DeadlineExceededError,
    InvalidResponseError,
)
from svcmesh.client.instances import Json
from svcmesh.client.picking import Freshness, Picker
from svcmesh.client.transport import Transport
from svcmesh.client.watches import ServiceWatch

logger = logging.getLogger("svcmesh.client")

RTT_REFRESH_S: Final = 60.0
"""Polling interval for network coordinates, which take minutes to converge."""


class Feed:
    """Updates a picker with the instances that a service watch returns.

    Call `run` in its own task and cancel the task to stop. `wait_ready` waits for the first
    response.
    """

    def __init__(
        self,
        watch: ServiceWatch,
        picker: Picker,
        transport: Transport,
        *,
        cache_file: CacheFile | None,
        wants_rtts: bool,
        call_timeout_s: float,
        rng: Random,
    ) -> None:
        self._watch, self._picker, self._transport = watch, picker, transport
        self._cache_file, self._wants_rtts = cache_file, wants_rtts
        self._call_timeout_s, self._rng = call_timeout_s, rng
        self._has_response = asyncio.Event()
        self._rejection: ClientError | None = None

    async def load(self) -> bool:
        """Load cached instances from disk into the picker. Return True if a cache was found."""
        if self._cache_file is None:
            return False
        cached = await asyncio.to_thread(self._cache_file.load)
        if cached is None:
            return False
        self._picker.update(cached.instances)
        self._picker.update_freshness(Freshness(True, cached.saved_utc, None))
        return True

    async def wait_ready(self, timeout_s: float) -> None:
        """Wait for the agent's first response.

        Raises:
            DeadlineExceededError: No response arrived in time. The cause is the last error.
            ClientError: The agent rejected the query.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._has_response.wait()
        except TimeoutError:
            raise DeadlineExceededError(
                f"no response for service {self._watch.query.service} within {timeout_s:g} s"
            ) from self._watch.failure
        if self._rejection is not None:
            raise self._rejection

    async def run(self) -> None:
        """Keep the picker updated until the client is closed."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_instances())
            if self._wants_rtts:
                tasks.create_task(self._poll_coordinates())

    async def _watch_instances(self) -> None:
        saved = None
        while True:
            try:
                instances = await self._watch.ask()
            except ClientClosedError:
                return
            except ClientError as error:
                # Report the error to `wait_ready`, keep any known instances, and retry.
                self._rejection = error
                self._mark_stale(error)
                self._has_response.set()
                continue
            if instances is None:
                self._mark_stale(self._watch.failure)
                continue
            now_utc = time.time()
            self._picker.update(instances)
            self._picker.update_freshness(Freshness(False, now_utc, None))
            self._rejection = None
            self._has_response.set()
            if self._cache_file is not None and instances != saved:
                save = self._cache_file.save
                if await asyncio.to_thread(save, instances, saved_utc=now_utc):
                    saved = instances

    def _mark_stale(self, failure: ClientError | None) -> None:
        as_of_utc = self._picker.freshness.as_of_utc
        self._picker.update_freshness(Freshness(True, as_of_utc, failure))

    async def _poll_coordinates(self) -> None:
        with suppress(ClientClosedError):
            while True:
                try:
                    await self._read_coordinates()
                except ClientClosedError:
                    raise
                except (ClientError, KeyError, TypeError) as error:
                    # The agent may have coordinates disabled. Keep the current estimates.
                    logger.info("cannot read network coordinates from the agent: %s", error)
                await self._transport.pause(RTT_REFRESH_S * self._rng.uniform(0.9, 1.1))

    async def _read_coordinates(self) -> None:
        agent_info = await self._transport.get("/v1/agent/self", timeout_s=self._call_timeout_s)
        local_node = str(agent_info.value["Config"]["NodeName"])
        self._picker.update_rtts({local_node: 0.0})
        response = await self._transport.get("/v1/coordinate/nodes", timeout_s=self._call_timeout_s)
        self._picker.update_rtts(rtts_s(local_node, read_coordinates(response.value)))


# Round-trip time estimates from the agents' Vivaldi network coordinates.


@dataclass(frozen=True, slots=True)
class Coordinate:
    """A node's network coordinate."""

    vec: tuple[float, ...]
    height: float
    adjustment: float

    def rtt_s(self, other: "Coordinate") -> float:
        """Return the estimated round-trip time to `other`, in seconds."""
        raw_s = math.dist(self.vec, other.vec) + self.height + other.height
        adjusted_s = raw_s + self.adjustment + other.adjustment
        return adjusted_s if adjusted_s > 0 else raw_s


def read_coordinates(response: Json) -> dict[str, Coordinate]:
    """Parse a `/v1/coordinate/nodes` response into coordinates by node name.

    Raises:
        InvalidResponseError: The response is malformed.
    """
    try:
        return {str(entry["Node"]): _coordinate(entry["Coord"]) for entry in response}
    except (TypeError, KeyError, ValueError) as error:
        raise InvalidResponseError(
            f"agent response is not a list of coordinates: {error!r}"
        ) from error


def _coordinate(coord: Mapping[str, Json]) -> Coordinate:
    vec: Sequence[float] = coord["Vec"]
    return Coordinate(
        tuple(map(float, vec)), float(coord["Height"]), float(coord.get("Adjustment", 0))
    )


def rtts_s(local_node: str, coordinates: Mapping[str, Coordinate]) -> dict[str, float]:
    """Return the estimated round-trip time from the agent's node to each node, by name.

    Nodes for which no estimate is possible are omitted.
    """
    local = coordinates.get(local_node)
    if local is None:
        return {local_node: 0.0}
    estimates = {
        name: local.rtt_s(other)
        for name, other in coordinates.items()
        if len(local.vec) == len(other.vec)
    }
    return estimates | {local_node: 0.0}
