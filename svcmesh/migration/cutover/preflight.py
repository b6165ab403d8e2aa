"""Precondition checks for the store cutover and rollback, reported as messages with remedies."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from gossip.serf.events import Member, MemberStatus
from svcmesh.cluster.common.tags import CLIENT_ROLE, is_consul_server
from svcmesh.cluster.lan.servers import known_server
from svcmesh.lib.phrases import join_truncated
from svcmesh.store.cutover.cutover_state import CUTOVER_TAG
from svcmesh.store.server.mismatch_monitor import bootstrap_problem

NAMED_MAX: Final = 10
PRESENT: Final = (MemberStatus.ALIVE, MemberStatus.FAILED)


def unknown(without: Collection[str], nodes: Collection[str]) -> Iterator[str]:
    """Yield an error message for each `-without` name that is not in `nodes`."""
    for name in sorted({*without}.difference(nodes)):
        yield f"{name} is not a cluster member: check the -without flag"


def agents_to_pause(members: Sequence[Member], without: Collection[str]) -> list[str]:
    """Return the names of the alive or failed svcmesh agents, except those in `without`."""
    return [
        member.name
        for member in members
        if "svcmesh" in member.tags and member.status in PRESENT and member.name not in without
    ]


def missing_hosts(members: Sequence[Member], without: Collection[str]) -> Iterator[str]:
    """Yield a message for each problem with agents other than Consul servers.

    An agent blocks the cutover if it is down, not migrated, or not in coexistence mode. A Consul
    agent in `without` blocks it until it has failed, because the instances of a live one would be
    copied as healthy, and nothing would check them again.
    """
    not_failed = [
        member.name
        for member in members
        if member.name in without
        and member.status is MemberStatus.ALIVE
        and "svcmesh" not in member.tags
    ]
    if not_failed:
        yield (
            f"{_listed(not_failed)} not listed as failed, so -without would leave unchecked "
            "instances in DNS: if the host is off, wait until `svcmesh migrate status` shows it as "
            "failed. Otherwise, run `svcmesh migrate host` there, and omit the flag"
        )
    present = [
        member for member in members if member.status in PRESENT and member.name not in without
    ]
    down = [
        member.name
        for member in present
        if member.status is MemberStatus.FAILED and _is_client(member)
    ]
    if down:
        yield f"{_listed(down)} down: {_start_or_leave(down)}"
    alive = [member for member in present if member.status is MemberStatus.ALIVE]
    unmigrated = [
        member.name for member in alive if "svcmesh" not in member.tags and _is_client(member)
    ]
    if unmigrated:
        yield f"{_listed(unmigrated)} still running Consul: run `svcmesh migrate host` there"
    unconfigured = [
        member.name
        for member in alive
        if "svcmesh" in member.tags and CUTOVER_TAG not in member.tags
    ]
    if unconfigured:
        yield f"{_listed(unconfigured)} not in coexistence mode: set consul.servers there"


def consul_servers(members: Sequence[Member]) -> list[str]:
    """Return the sorted node names of the alive Consul servers."""
    alive = [member for member in members if member.status is MemberStatus.ALIVE]
    return sorted(member.name for member in alive if is_consul_server(member.tags))


def missing_servers(
    servers: Sequence[str], known: Collection[str], waiting: Collection[str]
) -> Iterator[str]:
    """Yield a message for each problem with the Consul servers' hosts.

    `known` are the servers that respond at an address in `consul.servers`. `waiting` are those on
    which `svcmesh migrate host` is waiting.
    """
    if unknown := [node for node in servers if node not in known]:
        yield f"{_listed(unknown)} not in consul.servers, or not responding: add the address"
    if idle := [node for node in servers if node not in waiting]:
        yield (
            f"Nothing is ready to stop the Consul server on {', '.join(sorted(idle))}: run "
            "`svcmesh migrate host` there, which waits for `svcmesh migrate store`"
        )


def missing_store(members: Sequence[Member]) -> str | None:
    """Return a message if the svcmesh servers are not ready for the store cutover.

    The message says that there is no svcmesh server, or why the servers cannot bootstrap a Raft
    cluster. Only the gossip tags and statuses of `members` are examined. Return None if they show
    neither problem.
    """
    servers = [*filter(None, map(known_server, members))]
    if not servers:
        return (
            "svcmesh has no server: migrate a host with -bootstrap-expect, or set server and "
            "bootstrap_expect on some of the migrated hosts"
        )
    waits_for = bootstrap_problem(servers)
    return waits_for and f"svcmesh servers: {waits_for}"


def missing_for_rollback(
    members: Sequence[Member],
    without: Collection[str],
    servers: Sequence[str],
    waiting: Collection[str],
) -> Iterator[str]:
    """Yield a message for each problem that blocks a store rollback.

    `servers` are the former Consul server nodes, except those in `without`. `waiting` are the nodes
    on which `svcmesh migrate host -back` is waiting.
    """
    present = [
        member for member in members if member.status in PRESENT and member.name not in without
    ]
    migrated = [member for member in present if "svcmesh" in member.tags]
    if down := [member.name for member in migrated if member.status is MemberStatus.FAILED]:
        yield f"{_listed(down)} down: {_start_or_leave(down)}"
    unconfigured = [member.name for member in migrated if CUTOVER_TAG not in member.tags]
    if unconfigured:
        yield (
            f"{_listed(unconfigured)} no longer in coexistence mode: put the consul block back "
            "into the configuration there, and restart svcmesh"
        )
    if running := [member.name for member in present if is_consul_server(member.tags)]:
        yield f"A Consul server is running on {', '.join(running)} with outdated state: stop it"
    if not servers:
        yield "No host would run a Consul server after the rollback"
    if idle := [node for node in servers if node not in waiting]:
        yield (
            f"Nothing is ready to start the Consul server on {', '.join(sorted(idle))}: run "
            "`svcmesh migrate host -back` there, which waits for this command. If the host no "
            f"longer exists, pass {_without(idle)}"
        )


def _start_or_leave(down: Sequence[str]) -> str:
    return f"start svcmesh there, or pass {_without(down)} if the host is off"


def _without(names: Sequence[str]) -> str:
    return " ".join(f"-without={name}" for name in names[:NAMED_MAX])


def _is_client(member: Member) -> bool:
    return "svcmesh" in member.tags or member.tags.get("role") == CLIENT_ROLE


def _listed(names: Sequence[str]) -> str:
    """Format `names` as a list followed by "is" or "are"."""
    return f"{join_truncated(sorted(names), NAMED_MAX)} {'is' if len(names) == 1 else 'are'}"
