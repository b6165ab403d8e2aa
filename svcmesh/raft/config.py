"""Timeouts and size limits of a Raft server."""

from msgspec import Struct

from svcmesh.errors import ConfigError


class RaftConfig(Struct, frozen=True, kw_only=True):
    """Raft timeouts and size limits. The timeouts must be the same on all servers."""

    election_timeout_s: float = 0.8
    """A follower starts an election after a random 1 to 2 times this long without leader contact.

    It also ignores vote requests for this long after hearing from a leader.
    """
    heartbeat_s: float = 0.1
    """Interval between the leader's heartbeats. At most a third of `election_timeout_s`."""
    lease_s: float = 0.55
    """How long the leader serves `default` reads locally after sending a heartbeat that a quorum
    acknowledged. The margin below `election_timeout_s` allows for clock drift: server clocks must
    agree on the length of `election_timeout_s` within 30 percent.
    """
    append_bytes_max: int = 512 * 1024
    """Maximum entry data per append request. A single larger entry is still sent."""
    append_entries_max: int = 2048
    inflight_max: int = 32
    """Maximum number of unacknowledged append requests per follower."""

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            if getattr(self, name) <= 0:
                raise ConfigError(f"{name}: must be positive, got {getattr(self, name)}")
        if self.heartbeat_s * 3 > self.election_timeout_s:
            raise ConfigError("heartbeat_s: must be at most a third of election_timeout_s")
        if self.lease_s >= self.election_timeout_s:
            raise ConfigError("lease_s: must be below election_timeout_s")
