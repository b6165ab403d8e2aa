"""`svcmesh migrate status`: shows which hosts are migrated and what blocks the store cutover."""

import base64
import time
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from cli.client import CLIENT, Client, Json, failing
from cli.errors import ApiError
from cli.flags import command
from cli.output import say
from cli.tables import print_table
from gossip.serf.events import Member, MemberStatus
from gossip.types import Address, Incarnation, MemberName
from svcmesh.cluster.lan.tags import is_consul_server, is_server
from svcmesh.migration.cutover.preflight import (
    PRESENT,
    consul_servers,
    missing_hosts,
    missing_servers,
    missing_store,
)
from svcmesh.migration.host.events import (
    HOST_EVENT,
    STORE_EVENT,
    StoreEvent,
    StoreEventType,
    pack,
    speaker_untrusted,
)
from svcmesh.store.cutover.cutover_state import COUNTS_TAG, CutoverState
from svcmesh.store.state.cutover_component import CONSULS, HELD, CutoverPhase

ANSWER_S: Final = 3.0
LOOK_S: Final = 0.1
SAFE_SERVERS: Final = 3
"""The fewest servers that keep quorum when one fails."""

_STATUSES: Final = (*MemberStatus,)
_WHOSE: Final = {
    CutoverPhase.UNSAID: "Consul's store is authoritative.",
    CutoverPhase.CONSUL: "Consul's store is authoritative. A cutover attempt was aborted.",
    CutoverPhase.MOVING: "The store cutover is in progress: requests are paused.",
    CutoverPhase.SVCMESH: "svcmesh's store is authoritative.",
    CutoverPhase.RETURNING: "The store rollback is in progress: requests are paused.",
    CutoverPhase.RETURNED: "Consul's store is authoritative again.",
    CutoverPhase.FORCED: "Consul's store is authoritative, forced by `migrate store -back -force`.",
}


@command()
def status(client: Client = CLIENT) -> None:
    """Show which hosts have been migrated, and what is missing before the store cutover.

    You can query any agent, including a Consul agent.
    """
    with failing("Error retrieving members"):
        found = [_member(one) for one in client.get("/v1/agent/members")]
    members = [one for one in found if one.status in PRESENT]
    if any(not _is_ours(one) or COUNTS_TAG in one.tags for one in members):
        phase = max(CutoverState.of(one.tags) for one in members).phase
    else:
        phase = CutoverPhase.SVCMESH  # no Consul agents, and none in coexistence mode
    consuls = consul_servers(members)
    waiting = _who_waits(client, consuls)
    say(f"{_WHOSE[phase]}\n")
    print_table(
        ("Node", "Status", "Agent", "Next"),
        [
            (one.name, one.status, _agent(one), _next_step(one, phase, waiting))
            for one in sorted(members, key=lambda one: one.name)
        ],
    )
    if (lost := _lost_servers(members, phase)) is not None:
        say(f"\n{lost}")
    elif missing := [*_missing(members, phase, consuls, waiting)]:
        say("\nMissing:" + "".join(f"\n  {one}" for one in missing))
    elif phase is not CutoverPhase.SVCMESH:
        say("\nAll hosts are ready. Run `svcmesh migrate store -dry-run` to test the cutover.")


def _member(shown: Json) -> Member:
    return Member(
        name=MemberName(shown["Name"]),
        address=Address(shown["Addr"], shown["Port"]),
        tags=shown["Tags"] or {},
        status=_STATUSES[shown["Status"]],
        incarnation=Incarnation(0),
        vsn=b"",
    )


def _is_ours(member: Member) -> bool:
    return "svcmesh" in member.tags


def _agent(member: Member) -> str:
    kind = "svcmesh" if _is_ours(member) else "Consul"
    return f"{kind}, server" if is_server(member.tags) else kind


def _next_step(member: Member, phase: CutoverPhase, waiting: Collection[str]) -> str:
    if _is_ours(member):
        return "-"
    if member.name in waiting:
        return "waiting for the store cutover"
    is_late = phase is CutoverPhase.SVCMESH or not is_consul_server(member.tags)
    return (
        "svcmesh migrate host" if is_late else "svcmesh migrate host, which waits for the cutover"
    )


def _missing(
    members: Sequence[Member], phase: CutoverPhase, consuls: Sequence[str], waiting: Collection[str]
) -> Iterator[str]:
    if phase is not CutoverPhase.SVCMESH:
        yield from missing_hosts(members, ())
        yield from missing_servers(consuls, consuls, waiting)
    servers = sum(_is_ours(one) and is_server(one.tags) for one in members)
    if why := missing_store(members):
        yield why
    elif servers < SAFE_SERVERS:
        few = f"svcmesh has {servers} of {SAFE_SERVERS} servers: its store stops if one fails"
        # It is not known yet whether those hosts will run svcmesh servers.
        yield f"{few}, unless the Consul servers become svcmesh servers" if consuls else few


def _lost_servers(members: Sequence[Member], phase: CutoverPhase) -> str | None:
    """Return recovery advice if the servers that `phase` depends on have lost quorum, or None."""
    if phase in HELD:
        return _lost_ours(members, phase)
    return _lost_consuls(members, phase) if phase in CONSULS else None


def _lost_ours(members: Sequence[Member], phase: CutoverPhase) -> str | None:
    """Return advice if the svcmesh servers lost quorum during a cutover or rollback, or None."""
    servers = [one for one in members if _is_ours(one) and is_server(one.tags)]
    left, down = _left_and_down(servers)
    if len(left) > len(down):
        return None
    start = (
        "KV requests fail because the svcmesh servers have lost quorum. Start svcmesh on "
        f"{', '.join(down)}, and the operation resumes automatically."
    )
    if left:
        return (
            f"{start} If they are permanently lost, run `svcmesh operator raft recover` on "
            f"{left[0]}"
        )
    if phase is CutoverPhase.RETURNING:
        return start
    return (
        f"{start} If they are permanently lost, run `svcmesh migrate store -back -force` to make "
        "Consul's store authoritative again"
    )


def _lost_consuls(members: Sequence[Member], phase: CutoverPhase) -> str | None:
    left, down = _left_and_down([one for one in members if is_consul_server(one.tags)])
    if len(left) > len(down):
        return None
    start = (
        "KV requests fail because the Consul servers have lost quorum. Start Consul on "
        f"{', '.join(down) or 'their hosts'}, and check its log if it does not start"
    )
    if phase is CutoverPhase.RETURNED:
        return (
            f"{start}. If it cannot be started, run `svcmesh migrate store -force` to make "
            "svcmesh's store authoritative again"
        )
    return start


def _left_and_down(servers: Sequence[Member]) -> tuple[list[str], list[str]]:
    left = {str(one.name) for one in servers if one.status is MemberStatus.ALIVE}
    return sorted(left), sorted({str(one.name) for one in servers} - left)


def _who_waits(client: Client, consuls: Sequence[str]) -> set[str]:
    """Return the Consul server hosts on which `svcmesh migrate host` is waiting for the cutover."""
    waiting: set[str] = set()
    try:
        before = {event["ID"] for event in _host_events(client)} if consuls else set()
        if consuls:
            body = pack(StoreEvent(StoreEventType.WHO))
            client.send("PUT", f"/v1/event/fire/{STORE_EVENT}", body=body)
        ends_at = time.monotonic() + ANSWER_S
        while not waiting.issuperset(consuls) and time.monotonic() < ends_at:
            time.sleep(LOOK_S)
            new = (one for one in _host_events(client) if one["ID"] not in before)
            waiting |= {speaker_untrusted(base64.b64decode(one["Payload"] or "")) for one in new}
    except ApiError as error:
        say(f"Cannot determine where `svcmesh migrate host` is waiting: {error}", err=True)
    return waiting


def _host_events(client: Client) -> list[Json]:
    found: list[Json] = client.get("/v1/event/list", [("name", HOST_EVENT)])
    return found
