"""Each simulated member's view of which members are alive, alongside the true state.

A view is a bitmask with one bit per member, so comparing it with the true state is a single XOR.
"""

from collections.abc import Sequence
from random import Random

from gossip.serf.events import Event, MemberFailed, MemberJoined, MemberLeft, MemberReaped
from svcmesh.simulate.member import SimulatedMember


class Views:
    """Tracks which members each member sees as alive. Members are numbered in order added.

    `running` is the bitmask of running members, and `disturbed` of those affected by a fault.
    """

    def __init__(self) -> None:
        self.members: list[SimulatedMember] = []
        self.running = 0
        self.disturbed = 0
        self._numbers: dict[str, int] = {}
        self._seen: list[int] = []
        self._ended_at: dict[int, float] = {}

    def number(self, name: str) -> int:
        """Return the number (bit position) of the member with this name."""
        return self._numbers[name]

    def add(self, member: SimulatedMember) -> int:
        """Add a member and return its number."""
        number = len(self.members)
        self._numbers[member.name] = number
        self.members.append(member)
        self._seen.append(0)
        return number

    def note_started(self, number: int, *, sees: int = 0) -> None:
        """Mark a member as running, with the bitmask `sees` as its initial view."""
        self.running |= 1 << number
        self._ended_at.pop(number, None)
        self._seen[number] = sees

    def note_ended(self, number: int, *, at: float) -> None:
        """Mark a member as stopped or leaving. Its view is ignored from now on."""
        self.running &= ~(1 << number)
        self._ended_at[number] = at

    def ended_at(self, number: int) -> float | None:
        """Return when the member stopped, or None if it has not stopped since its last start."""
        return self._ended_at.get(number)

    def note(self, viewer: int, event: Event) -> None:
        """Update the view of member `viewer` with a membership event that it emitted."""
        match event:
            case MemberJoined(member):
                self._seen[viewer] |= 1 << self._numbers[member.name]
            case MemberFailed(member) | MemberLeft(member) | MemberReaped(member):
                self._seen[viewer] &= ~(1 << self._numbers[member.name])
            case _:
                pass

    def choose(
        self, wanted: int | float | tuple[str, ...], rng: Random, *, among: Sequence[int]
    ) -> list[int]:
        """Return member numbers: a random count or fraction of `among`, or those named.

        Raises:
            KeyError: A named member does not exist.
        """
        if isinstance(wanted, tuple):
            return [self.number(name) for name in wanted]
        count = max(1, round(wanted * len(among))) if isinstance(wanted, float) else wanted
        return sorted(rng.sample(among, min(count, len(among))))

    def wrong_pairs(self) -> int:
        """Return the number of (viewer, member) pairs in which the viewer's view is wrong."""
        running, seen = self.running, self._seen
        return sum((seen[viewer] ^ running).bit_count() for viewer in bits(running))

    def false_dead_pairs(self) -> int:
        """Return the number of pairs in which a running member is not seen as alive."""
        running, seen = self.running, self._seen
        return sum((running & ~seen[viewer]).bit_count() for viewer in bits(running))

    def right_share(self) -> float:
        """Return the fraction of (viewer, member) pairs that are correct; 1.0 if converged."""
        pairs = self.running.bit_count() * max(1, self.running.bit_count())
        return 1.0 if not pairs else max(0.0, 1.0 - self.wrong_pairs() / pairs)


def bits(mask: int) -> list[int]:
    """Return the positions of the set bits in `mask`, in ascending order."""
    numbers: list[int] = []
    while mask:
        lowest = mask & -mask
        numbers.append(lowest.bit_length() - 1)
        mask ^= lowest
    return numbers
