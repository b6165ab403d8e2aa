"""Rolls back a former Consul server's host during the store rollback.

The servers' side is in `svcmesh/migration/cutover/rollback.py`.
"""

import time
from collections.abc import Iterator
from io import BytesIO
from typing import Final

from cli.errors import ApiError, CommandError
from cli.migrate.host_context import HostContext
from cli.migrate.process_control import ConsulProgram
from cli.migrate.rollback_host import go_back
from cli.output import say
from svcmesh.cluster.lan.tags import SERVER_ROLE
from svcmesh.migration.host.raft_dir import RaftDir, RaftState
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.state.cutover_component import CONSULS, CutoverPhase

PATH: Final = "/v1/agent/store-return"
ANSWER_S: Final = 10.0
RETRY_S: Final = 0.2
HEARD_S: Final = 5.0
"""How long to let the rollback propagate before stopping this agent, which helps to gossip it."""
LOOK_S: Final = 0.05
ALIVE: Final = 1
"""The `Status` of an alive member in `/v1/agent/members`."""


def go_back_with_store(site: HostContext, consul: ConsulProgram) -> None:
    """Wait for the store rollback, then restart this host's Consul server with the exported state.

    Raises:
        CommandError: The host cannot be rolled back, or the svcmesh agent has exited.
    """
    raft = RaftDir(site.consul_dir)
    if (refusal := raft.refusal) is not None:
        raise CommandError(refusal)
    say(
        f"{site.config.node_name} was a Consul server: waiting for `svcmesh migrate store -back` "
        "to restart it"
    )
    if site.word().phase is CutoverPhase.SVCMESH:
        # An earlier attempt may have left files behind.
        raft.take_back()
    has, complaint = 0, ""
    while True:
        if not site.has_agent():
            raise CommandError("The svcmesh agent on this host has exited: see its log")
        word = site.word()
        if word.phase in CONSULS and word.edition > has > 0:
            break
        if word.phase is CutoverPhase.SVCMESH and word.edition > has > 0:
            raft.take_back()
            has = 0
            say("The store was not rolled back: waiting for another attempt")
        try:
            has = _take_offer(site, raft, has)
        except ApiError as error:
            if str(error) != complaint:
                complaint = str(error)
                say(f"cannot fetch the rollback state from svcmesh: {error}", err=True)
            time.sleep(RETRY_S)
    raft.settle()
    _await_others(site, word)
    go_back(site, consul)


def _take_offer(site: HostContext, raft: RaftDir, has: int) -> int:
    """Write any newer exported state to Consul's Raft directory. Return the version now on disk."""
    query = [("node", site.config.node_name), ("has", str(has))]
    offer = site.agent.read(f"{PATH}/offer", query, timeout_s=ANSWER_S).value
    edition: int = offer["Edition"]
    wanted = CutoverPhase.RETURNING if offer["Voters"] else CutoverPhase.SVCMESH
    if edition in (0, has) or offer["After"] not in (0, has) or site.word().phase is not wanted:
        return has
    pieces = _pieces(site, edition, offer["Bytes"])
    if offer["Voters"]:
        about = RaftState(offer["Index"], offer["Term"], offer["Voters"])
        raft.put(pieces, about, gone=offer["Gone"])
    else:
        raft.keep_ahead(pieces)
    return edition


def _pieces(site: HostContext, edition: int, size_bytes: int) -> Iterator[bytes]:
    offset = 0
    while offset < size_bytes:
        piece = BytesIO()
        site.agent.download(f"{PATH}/state?edition={edition}&offset={offset}", piece)
        if not piece.tell():
            raise ApiError("the svcmesh servers returned a truncated state export")
        yield piece.getvalue()
        offset += piece.tell()


def _await_others(site: HostContext, word: CutoverState) -> None:
    """Wait until all svcmesh agents have learned of the rollback, or until the timeout.

    They must be in coexistence mode before a Consul server starts. Otherwise it would add the
    svcmesh servers to its own Raft cluster.
    """
    heard_by = time.monotonic() + HEARD_S
    while time.monotonic() < heard_by:
        try:
            members = site.agent.get("/v1/agent/members")
        except ApiError:
            return
        tags = [one["Tags"] for one in members if one["Status"] == ALIVE]
        ours = [one for one in tags if "svcmesh" in one]
        if all(
            CutoverState.of(one).edition >= word.edition and one.get("role") != SERVER_ROLE
            for one in ours
        ):
            return
        time.sleep(LOOK_S)
