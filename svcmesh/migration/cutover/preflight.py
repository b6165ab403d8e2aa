"""What has to be there before the store can move: all that is not, and what to do about it."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from gossip.serf.events import Member, MemberStatus
from svcmesh.cluster.lan.servers import known_server
from svcmesh.cluster.lan.tags import CLIENT_ROLE, is_consul_server
from svcmesh.lib.phrases import first_of
from svcmesh.store.cutover.cutover_state import COUNTS_TAG
from svcmesh.store.server.mismatch_monitor import unfounded

NAMED_MAX: Final = 10
PRESENT: Final = (MemberStatus.ALIVE, MemberStatus.FAILED)


def unknown(without: Collection[str], nodes: Collection[str]) -> Iterator[str]:
    """What of `-without` names nobody, in sentences."""
    for name in sorted({*without}.difference(nodes)):
        yield f"{name} is no member: see -without"


def guests_of(members: Sequence[Member], without: Collection[str]) -> list[str]:
    """Who has to let requests wait."""
    return [
        one.name
        for one in members
        if "svcmesh" in one.tags and one.status in PRESENT and one.name not in without
    ]


def missing_hosts(members: Sequence[Member], without: Collection[str]) -> Iterator[str]:
    """What is missing on hosts that have no server of Consul's, in sentences."""
    there = [one for one in members if one.status in PRESENT and one.name not in without]
    down = [one.name for one in there if one.status is MemberStatus.FAILED and _is_client(one)]
    if down:
        yield f"{_listed(down)} down: {_start_or_leave(down)}"
    alive = [one for one in there if one.status is MemberStatus.ALIVE]
    of_consul = [one.name for one in alive if "svcmesh" not in one.tags and _is_client(one)]
    if of_consul:
        yield f"{_listed(of_consul)} still Consul's: run `svcmesh migrate host` there"
    strangers = [one.name for one in alive if "svcmesh" in one.tags and COUNTS_TAG not in one.tags]
    if strangers:
        yield f"{_listed(strangers)} no guest of Consul's: set consul.servers there"


def consul_servers(members: Sequence[Member]) -> list[str]:
    """The nodes on which one runs."""
    alive = [one for one in members if one.status is MemberStatus.ALIVE]
    return sorted(one.name for one in alive if is_consul_server(one.tags))


def missing_servers(
    servers: Sequence[str], known: Collection[str], waiting: Collection[str]
) -> Iterator[str]:
    """What is missing on the hosts of Consul's servers; `known`: we know where it answers."""
    if unknown := [one for one in servers if one not in known]:
        yield f"{_listed(unknown)} none of consul.servers, or does not answer: add the address"
    if idle := [one for one in servers if one not in waiting]:
        yield (
            f"Nothing would end Consul's server on {', '.join(sorted(idle))}: start svcmesh's "
            "agent there, and `svcmesh migrate host`, which waits for `svcmesh migrate store`"
        )


def missing_store(members: Sequence[Member]) -> str | None:
    """Why svcmesh's servers have nothing that Consul's store could move to, as far as is known."""
    servers = [*filter(None, map(known_server, members))]
    if not servers:
        return "svcmesh has no server: set server and bootstrap_expect on hosts that go over"
    waits_for = unfounded(servers)
    return waits_for and f"svcmesh's servers: {waits_for}"


def missing_to_return(
    members: Sequence[Member],
    without: Collection[str],
    servers: Sequence[str],
    waiting: Collection[str],
) -> Iterator[str]:
    """What has to be there before Consul's store can count again, in sentences.

    `servers` are the nodes that had one of Consul's, but for those `without`.
    """
    there = [one for one in members if one.status in PRESENT and one.name not in without]
    ours = [one for one in there if "svcmesh" in one.tags]
    if down := [one.name for one in ours if one.status is MemberStatus.FAILED]:
        yield f"{_listed(down)} down: {_start_or_leave(down)}"
    strangers = [one.name for one in ours if COUNTS_TAG not in one.tags]
    if strangers:
        yield (
            f"{_listed(strangers)} no guest any more: put the consul block back into the "
            "configuration there, and restart svcmesh"
        )
    if consuls := [one.name for one in there if is_consul_server(one.tags)]:
        yield f"Consul's server runs on {', '.join(consuls)}, with a state of before: end it"
    if not servers:
        yield "No host would have a server of Consul's"
    if idle := [one for one in servers if one not in waiting]:
        yield (
            f"Nothing would start Consul's server on {', '.join(sorted(idle))}: run `svcmesh "
            "migrate host -back` there, which waits for this command. Is there no such host any "
            f"more? {_without(idle)}"
        )


def _start_or_leave(down: Sequence[str]) -> str:
    return f"start svcmesh there, or say {_without(down)} if the host is off"


def _without(names: Sequence[str]) -> str:
    return " ".join(f"-without={name}" for name in names[:NAMED_MAX])


def _is_client(member: Member) -> bool:
    return "svcmesh" in member.tags or member.tags.get("role") == CLIENT_ROLE


def _listed(names: Sequence[str]) -> str:
    """Names with a verb that fits."""
    return f"{first_of(sorted(names), NAMED_MAX)} {'is' if len(names) == 1 else 'are'}"
