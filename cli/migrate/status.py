"""`svcmesh migrate status`: which hosts are over, and whether the store can move."""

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
"""With fewer, the store does not go on when one fails."""

_STATUSES: Final = (*MemberStatus,)
_WHOSE: Final = {
    CutoverPhase.UNSAID: "Consul's store counts.",
    CutoverPhase.CONSUL: "Consul's store counts. It was to move, and that was given up.",
    CutoverPhase.MOVING: "The store moves in this moment: nobody's counts, and requests wait.",
    CutoverPhase.SVCMESH: "svcmesh's store counts.",
    CutoverPhase.RETURNING: "The store goes back in this moment: nobody's counts, and requests wait.",
    CutoverPhase.RETURNED: "Consul's store counts again.",
    CutoverPhase.FORCED: "Consul's store counts, as somebody has said with `migrate store -back -force`.",
}


@command()
def status(client: Client = CLIENT) -> None:
    """Show which hosts are over, which are not, and what is missing before the store can move.

    Any agent can be asked, also one of Consul's.
    """
    with failing("Error retrieving members"):
        found = [_member(one) for one in client.get("/v1/agent/members")]
    members = [one for one in found if one.status in PRESENT]
    if any(not _is_ours(one) or COUNTS_TAG in one.tags for one in members):
        phase = max(CutoverState.of(one.tags) for one in members).phase
    else:
        phase = CutoverPhase.SVCMESH  # nobody is of Consul's or its guest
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
        say("\nNothing is missing on the hosts: `svcmesh migrate store -dry-run` tries the rest.")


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
        return "waits for the store"
    is_late = phase is CutoverPhase.SVCMESH or not is_consul_server(member.tags)
    return "svcmesh migrate host" if is_late else "svcmesh migrate host, which waits for the store"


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
        # Nobody knows before what these will be.
        yield f"{few}, unless the hosts of Consul's become servers, too" if consuls else few


def _lost_servers(members: Sequence[Member], phase: CutoverPhase) -> str | None:
    """What to do if keys cannot be used, for want of servers; None: they can, or for a moment."""
    if phase in HELD:
        return _lost_ours(members, phase)
    return _lost_consuls(members, phase) if phase in CONSULS else None


def _lost_ours(members: Sequence[Member], phase: CutoverPhase) -> str | None:
    """The store was moving, and svcmesh's servers cannot say any more whose counts."""
    servers = [one for one in members if _is_ours(one) and is_server(one.tags)]
    left, down = _left_and_down(servers)
    if len(left) > len(down):
        return None
    start = (
        "Requests for keys fail, as svcmesh's servers have lost their majority. Start svcmesh on "
        f"{', '.join(down)}: then it goes on by itself."
    )
    if left:
        return f"{start} Are they lost for good? `svcmesh operator raft recover` on {left[0]}"
    if phase is CutoverPhase.RETURNING:
        return start
    return (
        f"{start} Are they lost for good? `svcmesh migrate store -back -force` has Consul's store "
        "count again"
    )


def _lost_consuls(members: Sequence[Member], phase: CutoverPhase) -> str | None:
    left, down = _left_and_down([one for one in members if is_consul_server(one.tags)])
    if len(left) > len(down):
        return None
    start = (
        "Requests for keys fail, as Consul's servers have no majority. Start Consul on "
        f"{', '.join(down) or 'their hosts'}: the log there says why it does not run"
    )
    if phase is CutoverPhase.RETURNED:
        return (
            f"{start}. Can it not? `svcmesh migrate store -force` has svcmesh's store count again"
        )
    return start


def _left_and_down(servers: Sequence[Member]) -> tuple[list[str], list[str]]:
    left = {str(one.name) for one in servers if one.status is MemberStatus.ALIVE}
    return sorted(left), sorted({str(one.name) for one in servers} - left)


def _who_waits(client: Client, consuls: Sequence[str]) -> set[str]:
    """On which hosts of Consul's servers `svcmesh migrate host` waits."""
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
        say(f"Nobody knows where `svcmesh migrate host` waits: {error}", err=True)
    return waiting


def _host_events(client: Client) -> list[Json]:
    found: list[Json] = client.get("/v1/event/list", [("name", HOST_EVENT)])
    return found
