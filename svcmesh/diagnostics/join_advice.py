"""Explains a failed join from its error, for `svcmesh join` and `svcmesh doctor`."""

import re
from typing import Final, NamedTuple


class JoinAdvice(NamedTuple):
    cause: str
    """A clause in lower case."""
    repair: str
    """Complete sentences."""

    def __str__(self) -> str:
        return f"{self.cause[0].upper()}{self.cause[1:]}. {self.repair}"


COPIED_DATA_DIR: Final = JoinAdvice(
    "the data_dir may have been copied",
    "Delete node-id from one copy and restart there. If that copy is a server, also move its "
    "raft/ away first, and keep both on the original.",
)
_GOSSIP_PORT: Final = (
    "A join address needs the other agent's gossip port: by default 8301, or 8302 for the WAN pool."
)
_OTHER_KEY: Final = "decrypt-failed|bad-encryption|could decrypt"
_KEEP_KEYRING: Final = "Keep the files, which may have the last copy of a key."
_NO_KEY_HERE: Final = JoinAdvice(
    "the other agents have a gossip key, but this one does not", "Set encrypt, and restart it."
)
_NO_KEY_THERE: Final = JoinAdvice(
    "this agent has a gossip key, but the other agents do not",
    "Set encrypt on them. To remove the key here instead, remove encrypt and encrypt_wan, move "
    f"serf/*.keyring* out of the data_dir, and restart this agent. {_KEEP_KEYRING}",
)
NOT_LISTENING: Final = JoinAdvice(
    "no agent listens for gossip at that address",
    "Start the agent there. If it is running, check its bind_addr, which is the only address at "
    "which it listens, and is 127.0.0.1 with -dev.",
)
_EITHER_POOL: Final = {
    "expected gossip, got|unknown-type": JoinAdvice(
        "that port does not serve gossip", _GOSSIP_PORT
    ),
    _OTHER_KEY: JoinAdvice(
        "this agent's gossip key differs from the cluster's",
        "On the agent with the wrong key, which after a restore is the new server, correct "
        "encrypt, move serf/*.keyring* out of the data_dir (those files take precedence), and "
        f"restart it. {_KEEP_KEYRING}",
    ),
    # In a remote error, the sender is this agent.
    "remote error: not-encrypted": _NO_KEY_HERE,
    "remote error: unexpectedly-encrypted": _NO_KEY_THERE,
    "not-encrypted": _NO_KEY_THERE,
    "unexpectedly-encrypted": _NO_KEY_HERE,
    "is in (the WAN|a LAN) pool": JoinAdvice("that port belongs to the other pool", _GOSSIP_PORT),
    "conflicting node ID": COPIED_DATA_DIR,
    "which is unrelated to": JoinAdvice(
        "the two agents are in different clusters",
        "If a restored server replaces lost ones, just repeat the join once those are listed as "
        "failed. Each server that starts alone with bootstrap_expect = 1 creates a cluster of its "
        "own. To move this host to the other cluster, run `svcmesh leave`, back up and empty its "
        "data_dir, and start it without that setting.",
    ),
    "no suitable address": JoinAdvice(
        "this agent's bind address and the join address are not both IPv4 or both IPv6",
        'Set bind_addr to an address of the same family, or to "::" for both, and restart this '
        "agent.",
    ),
    "wrong datacenter": JoinAdvice(
        "that agent is in another datacenter",
        "Set datacenter to match the other agents. To connect two datacenters, use "
        "`svcmesh join -wan` or retry_join_wan.",
    ),
    r"tcp \S+:(8300|850[0-3]|8600): ": JoinAdvice(
        "by default, that port is for RPC, HTTP, gRPC or DNS", _GOSSIP_PORT
    ),
    "connection closed": JoinAdvice(
        "the other side closed the connection without a gossip reply",
        f"Check the port, and that agent's log. {_GOSSIP_PORT}",
    ),
}
"""The advice, keyed by a regular expression for the error. The first match wins."""
_LAN: Final = _EITHER_POOL | {"connection refused": NOT_LISTENING}
_WAN: Final = _EITHER_POOL | {
    _OTHER_KEY: JoinAdvice(
        "the two servers have different gossip keys",
        "Check that the address has the WAN port, 8302 by default. On each server of the new "
        "datacenter, set encrypt_wan to the other side's WAN key, move serf/remote.keyring* out of "
        f"the data_dir (those files take precedence), and restart it. {_KEEP_KEYRING}",
    ),
    "both have the datacenter name": JoinAdvice(
        "two clusters have the same datacenter name",
        "If the new cluster replaces one that had already stopped, join again once the old servers "
        "have failed. If it replaces a running one, make the old servers leave first. Otherwise, "
        "set datacenter to a new name on its agents, reissue any TLS server certificates for that "
        "name, and restart the agents.",
    ),
    "i/o timeout|connection refused": JoinAdvice(
        "the other server's WAN port does not respond",
        "Check that the server is running and has that address as its bind_addr, and open port "
        "8302 for TCP and UDP between all servers.",
    ),
}


def join_advice(error: str, *, is_wan: bool) -> JoinAdvice | None:
    """Return the cause and repair for the error of a join, or None if it is not recognized."""
    table = _WAN if is_wan else _LAN
    return next((advice for pattern, advice in table.items() if re.search(pattern, error)), None)
