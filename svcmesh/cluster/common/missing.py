"""Detects when a gossip pool has lost required members, such as all its servers."""

from collections.abc import Callable, Iterable
from typing import Final

from gossip.serf.events import Member, MemberStatus

_PRESENT: Final = (MemberStatus.ALIVE, MemberStatus.LEAVING)


class MissingMembers:
    """Detects when a gossip pool has lost all members of a required kind, such as its servers."""

    def __init__(
        self,
        count: Callable[[], int],
        needed: Callable[[], Iterable[Member]],
        *,
        kind: Callable[[Member], str],
    ) -> None:
        """Create a detector that has not seen any members yet.

        Args:
            count: Returns the number of members present, including this agent.
            needed: Returns the other members to monitor, such as the servers, in any status.
            kind: Returns the kind of a monitored member, such as "server in dc2". A kind is
                reported as missing once the last member of that kind has failed or left.
        """
        self._count, self._needed, self._kind = count, needed, kind
        self._had_others = False
        self._kinds_seen: set[str] = set()

    def present_kinds(self) -> set[str]:
        """Return the kinds of required member, such as "server", that are alive or leaving."""
        return {self._kind(member) for member in self._needed() if member.status in _PRESENT}

    def describe_missing(self) -> str:
        """Describe the kinds of member that were present at an earlier call but are now gone.

        An example is "no server is left". Return "" if none is gone.
        """
        present = self.present_kinds()
        has_others = bool(present) or self._count() > 1
        self._had_others |= has_others
        self._kinds_seen |= present
        if gone := self._kinds_seen - present:
            return f"no {' or '.join(sorted(gone))} is left"
        return "no other agent is left" if self._had_others and not has_others else ""
