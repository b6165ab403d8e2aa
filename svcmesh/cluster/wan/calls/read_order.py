"""The order in which one cross-datacenter read is sent to servers. No I/O.

A server that does not see a majority of its datacenter's servers may be cut off from most services
and from its Raft leader. One that lags after a restart may have outdated ACL tokens
(`AclResolver.is_lagging`), and one that is out of touch with its leader misses writes
(`store/server/leader_contact.py`). All three decline a read that prefers a majority, and the next
server is asked. If no other server responds, those that declined are asked again without the
preference, so that discovery does not need a quorum. An empty result from such a server is an error
only if that server is alone (`catalog/readiness.py`).

The nearest server is tried first. Servers that have left do not count toward the majority. Once a
server has declined, the read skips servers that are known to have failed, and waits for at most
`ASKED_MAX` others.
"""

from collections import deque
from collections.abc import Container, Sequence
from typing import Final, NamedTuple

from svcmesh.cluster.wan.server_failures import ServerAddress

ASKED_MAX: Final = 2
"""The maximum number of servers that one read is sent to, apart from those that cannot run it."""


class Attempt(NamedTuple):
    to: ServerAddress
    prefers_majority: bool
    is_fallback: bool = False
    """Whether the server has declined the read before."""


class ReadOrder:
    """Yields the attempts of one read. `failed` has the servers that are known to be down.

    If all others are known to decline (`declines.py`), no attempt prefers a majority.
    """

    def __init__(
        self,
        servers: Sequence[ServerAddress],
        failed: Container[ServerAddress],
        *,
        all_decline: bool,
    ) -> None:
        self._failed = failed
        self._has_choice = not all_decline and sum(to not in failed for to in servers) > 1
        self._unasked = deque(servers)
        self._declined: deque[ServerAddress] = deque()
        self._asked_count = 0

    @property
    def has_next(self) -> bool:
        return self._may_ask_another or bool(self._declined)

    @property
    def declined(self) -> Container[ServerAddress]:
        """The servers that have declined, and have not been asked again."""
        return self._declined

    @property
    def _may_ask_another(self) -> bool:
        return bool(self._unasked) and self._asked_count < ASKED_MAX

    def next(self) -> Attempt:
        """Return the next attempt. `has_next` must be true."""
        if self._may_ask_another:
            self._asked_count += 1
            return Attempt(self._unasked.popleft(), prefers_majority=self._has_choice)
        return Attempt(self._declined.popleft(), prefers_majority=False, is_fallback=True)

    def note_unsent(self, attempt: Attempt) -> None:
        """Record that the connection failed, so that the attempt does not count."""
        self._asked_count -= not attempt.is_fallback

    def note_declined(self, attempt: Attempt) -> None:
        """Record that the server declined. It will be asked again, before any that has failed."""
        self._asked_count -= 1
        self._declined.append(attempt.to)
        self._skip_failed()

    def note_no_path(self, attempt: Attempt) -> None:
        """Record that a local server cannot forward the read, so the attempt does not count."""
        self.note_unsent(attempt)
        self._skip_failed()

    def _skip_failed(self) -> None:
        """Do not wait for a server that is known to be down, now that another has responded."""
        self._unasked = deque(to for to in self._unasked if to not in self._failed)
