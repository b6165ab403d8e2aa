"""Decides whether an agent retries, dials former peers or exits after a join attempt. No I/O.

`joining.py` makes and paces the attempts. It retries until one has succeeded, even if the step is
`DONE`, and starts again when members go missing, if `may_repeat_join` allows that.
`lan/former_peers.py` dials or ignores former peers.

Every additional attempt can merge two clusters, because a join name may have been given to another
cluster, and a pool without a live server merges with any other (`lan/cluster_guard.py`).
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from gossip import Ending, JoinResult

BOOT_S: Final = 10.0
"""How long a client retries after `NOT_SENT` before it dials its former peers.

The resolver or network of its host may still be starting.
"""
FORMING_S: Final = 300.0
"""How long a client looks for a first server, before it accepts that its pool has none."""


class JoinOutcome(Enum):
    """How an attempt ended, over all its addresses."""

    JOINED = auto()
    """No address failed. All of them may be the agent's own."""
    REFUSED = auto()
    """An agent replied, and one side rejected the other."""
    NOT_SENT = auto()
    """An address was not contacted, as when a lookup, auto-join or this host's network fails.

    One such address is enough: an obsolete name among several, a dual-stack name without an IPv6
    route while `bind_addr` is `::`, or one for which a router replies "network unreachable".
    """
    NO_REPLY = auto()
    """A connection was refused, timed out after ten seconds, or was closed.

    A moved host whose new cluster refuses connections therefore returns to its former cluster,
    also with `start_join`.
    """


class PoolServers(Enum):
    """The state of a pool's servers, as one agent sees it. The first matching value applies."""

    UNKNOWN = auto()
    """The pool is the WAN pool, where any address may lead to a further datacenter."""
    UNFORMED = auto()
    """The agent is a server, and neither it nor another live server has a Raft cluster."""
    FOUND = auto()
    """Another server is alive."""
    MISSING = auto()
    """The agent remembers other servers, but none of them is alive."""
    ITSELF = auto()
    """The agent is its cluster's only server."""
    NONE = auto()
    """The agent is a client that neither sees nor remembers a server."""


class PeerUse(Enum):
    """Whether an agent may dial its former peers, which are the members of its previous run."""

    NONE = auto()
    """The agent has no former peers, or must not contact them."""
    DIALED = auto()
    """Gossip is already dialing the former peers."""
    FALLBACK = auto()
    """The former peers are dialed only if the join addresses fail.

    This applies to a client that left because of a signal, and whose join settings are unchanged.
    """


class PoolKnowledge(NamedTuple):
    servers: PoolServers
    peers: PeerUse


class JoinLimit(Enum):
    """The setting whose last permitted attempt has failed at every address, in either pool."""

    START_JOIN = auto()
    RETRY_MAX = auto()


class JoinStep(Enum):
    """An agent's next action. `IGNORE_PEERS` and `DIAL_PEERS` also imply `KEEP_JOINING`."""

    EXIT = auto()
    IGNORE_PEERS = auto()
    """Dial no former peer until a restart, which may correct the cause, such as a wrong key."""
    DIAL_PEERS = auto()
    KEEP_JOINING = auto()
    DONE = auto()


def outcome_of(result: JoinResult, *, has_all_addresses: bool) -> JoinOutcome:
    """Summarize an attempt by the failure that is the strongest reason not to dial former peers.

    `has_all_addresses` is False if the attempt lacked some of the configured addresses.
    """
    if Ending.REPLIED in result.endings:
        return JoinOutcome.REFUSED
    if Ending.NOT_SENT in result.endings or not has_all_addresses:
        return JoinOutcome.NOT_SENT
    return JoinOutcome.NO_REPLY if result.errors else JoinOutcome.JOINED


def next_step(
    outcome: JoinOutcome, knowledge: PoolKnowledge, limit: JoinLimit | None, *, tried_s: float
) -> JoinStep:
    """Return the step of the first matching row. `tried_s` is the time since the first attempt."""
    servers, peers = knowledge
    is_start_join, has_fallback = limit is JoinLimit.START_JOIN, peers is PeerUse.FALLBACK
    has_booted = tried_s >= BOOT_S
    rows = (
        # The exit is the only purpose of `retry_max`.
        (limit is JoinLimit.RETRY_MAX, JoinStep.EXIT),
        # Exiting exposes a wrong `start_join`, but an outage must not stop an agent that has peers.
        (is_start_join and peers is PeerUse.NONE, JoinStep.EXIT),
        (is_start_join and outcome is JoinOutcome.REFUSED, JoinStep.EXIT),
        # A server that has lost its Raft state could bootstrap a second cluster.
        (is_start_join and servers is PoolServers.UNFORMED, JoinStep.EXIT),
        # The host may have been moved, so its join addresses come before its former peers.
        (has_fallback and outcome is JoinOutcome.REFUSED, JoinStep.IGNORE_PEERS),
        (has_fallback and outcome is JoinOutcome.NO_REPLY, JoinStep.DIAL_PEERS),
        (has_fallback and outcome is JoinOutcome.NOT_SENT and has_booted, JoinStep.DIAL_PEERS),
        (servers is PoolServers.FOUND, JoinStep.DONE),
        (outcome is not JoinOutcome.JOINED, JoinStep.KEEP_JOINING),
        # A load balancer, DNS name or auto-join entry may lead to the servers next time.
        (servers in (PoolServers.UNFORMED, PoolServers.MISSING), JoinStep.KEEP_JOINING),
        (servers is PoolServers.NONE and tried_s < FORMING_S, JoinStep.KEEP_JOINING),
    )
    return next((step for applies, step in rows if applies), JoinStep.DONE)


def may_repeat_join(servers: PoolServers, *, has_live_peers: bool) -> bool:
    """Return whether an agent may join again, once a join has succeeded.

    An only server with live clients has no server left to find, except those of another cluster.
    """
    return not (servers is PoolServers.ITSELF and has_live_peers)
