"""Asks every agent, before the store cutover, whether it is ready and as secure as Consul was.

The survey is a Serf query, so it also reaches agents that cannot connect to the servers.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import closing
from typing import Final

import msgspec
from msgspec import Struct

from gossip import Gossip, GossipError, IncomingQuery, QueryOptions
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.phrases import join_truncated
from svcmesh.migration.host.protections import (
    ON_ALL_AGENTS,
    ON_SERVERS,
    ConsulProtections,
    Protection,
)
from svcmesh.net.rpc.bodies import decode_untrusted

logger = logging.getLogger("guest")

QUERY: Final = "svcmesh-cutover-survey"
ROUND_S: Final = 3.0
ROUNDS: Final = 3
"""Queries and responses travel by UDP and can be lost."""
NAMED_MAX: Final = 10


class AgentReport(Struct, frozen=True):
    """One agent's response to the survey."""

    is_server: bool
    protections: frozenset[str]
    """Values of `Protection`. They are plain strings so that later releases can add more."""
    faults: tuple[str, ...] = ()
    """Conditions that would make the cutover fail, such as a full disk."""
    primary_datacenter: str = ""


_DECODER: Final = msgspec.json.Decoder(AgentReport)


class SurveyResponder:
    """Responds to surveys until `close`. A query that arrives during a response is dropped."""

    def __init__(
        self, gossip: Callable[[], Gossip], report: Callable[[], Awaitable[AgentReport]]
    ) -> None:
        self._gossip, self._report = gossip, report
        self._tasks = BackgroundTasks()
        self._is_busy = False

    def handle(self, query: IncomingQuery) -> None:
        """Respond in the background if `query` is the survey."""
        if query.name == QUERY and not self._is_busy:
            self._is_busy = True
            self._tasks.spawn(self._respond(query))

    async def close(self) -> None:
        """Cancel the response in progress."""
        await self._tasks.cancel_all()

    async def _respond(self, query: IncomingQuery) -> None:
        try:
            payload = msgspec.json.encode(await self._report())
            self._gossip().respond(query, payload)
        except GossipError as error:
            logger.warning("cannot respond to the cutover survey: %s", error)
        finally:
            self._is_busy = False


async def survey(gossip: Gossip, nodes: Collection[str]) -> dict[str, AgentReport]:
    """Ask the agents on `nodes` whether they are ready for the store cutover.

    Return the reports by node name, omitting agents that do not respond in time.

    Raises:
        SvcmeshError: This agent cannot send queries, for example because it is leaving.
    """
    reports: dict[str, AgentReport] = {}
    waiting = {*nodes}
    for _ in range(ROUNDS):
        if not waiting:
            break
        try:
            call = gossip.query(QUERY, options=QueryOptions(timeout_s=ROUND_S))
        except GossipError as error:
            raise SvcmeshError(f"cannot survey the agents: {error}") from error
        with closing(call):
            async for response in call:
                if response.member in waiting and (report := _decode_untrusted(response.payload)):
                    reports[response.member] = report
                    waiting.remove(response.member)
                if not waiting:
                    break
    return reports


def _decode_untrusted(payload: bytes) -> AgentReport | None:
    try:
        return decode_untrusted(_DECODER.decode, payload, QUERY)
    except DecodeError:
        return None


def cutover_risks(reports: Mapping[str, AgentReport], consul: ConsulProtections) -> Iterator[str]:
    """Yield a message for each risk that the agents' survey reports reveal.

    A risk is a fault that an agent reported, or a security setting that is off on some svcmesh
    agents although it is on, or may be on, on the Consul servers.
    """
    for node, report in sorted(reports.items()):
        for fault in report.faults:
            yield f"{node}: {fault}"
    for protection in sorted(consul.enabled | consul.unknown):
        lacking = sorted(node for node, report in reports.items() if _lacks(report, protection))
        if not lacking:
            continue
        remedy = f"set {protection} on {join_truncated(lacking, NAMED_MAX)}"
        if protection in consul.enabled:
            yield f"Less secure than the Consul servers: {remedy}"
        else:
            yield f"The Consul servers do not report a security setting. If they have it, {remedy}"


def _lacks(report: AgentReport, protection: Protection) -> bool:
    is_needed = protection in (ON_SERVERS if report.is_server else ON_ALL_AGENTS)
    return is_needed and protection not in report.protections
