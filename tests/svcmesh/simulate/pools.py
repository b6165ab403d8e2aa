"""A simulated pool with convergence helpers for tests."""

from gossip.serf.events import MemberStatus
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.pool import SimulatedPool


def status_of(observer: SimulatedMember, other: SimulatedMember) -> MemberStatus | None:
    """Return the status of `other` as `observer` sees it, or None if it is unknown."""
    member = observer.machine.member(other.name)
    return None if member is None else member.status


def events_of(member: SimulatedMember, kind: type) -> list[tuple]:
    """Return (time, event) for each event of type `kind` that `member` has recorded."""
    return [(at, event) for at, event in member.events if isinstance(event, kind)]


class Pool(SimulatedPool):
    def add_joined(self, count: int) -> list[SimulatedMember]:
        """Start `count` members that join the first one, and run until all see all alive."""
        first, *others = added = [self.add() for _ in range(count)]
        for member in others:
            member.join(first)
        assert self.run_until(self.all_see_all_alive, limit_s=60), f"no pool, seed {self.seed}"
        return added

    def all_see(self, subject: SimulatedMember, status: MemberStatus) -> bool:
        """Return whether every other running member sees `subject` with this status."""
        others = [member for member in self.running() if member is not subject]
        return all(status_of(member, subject) == status for member in others)

    def all_see_all_alive(self) -> bool:
        """Return whether every running member sees exactly the running members as alive."""
        alive = {member.name for member in self.running()}
        return all(
            {m.name for m in member.machine.members() if m.status == MemberStatus.ALIVE} == alive
            for member in self.running()
        )
