"""A gossip pool without sockets."""

from collections.abc import Callable

from gossip.serf.events import Event, Member, MemberStatus
from gossip.swim.hubs.topology import Topology
from gossip.types import Address, Incarnation, MemberName


class FakeGossip:
    """The parts of `Gossip` that `LanPool` uses."""

    topology = Topology("n1")

    def __init__(self, on_event: Callable[[Event], None]) -> None:
        self.tell = on_event

    @classmethod
    async def create(
        cls, _: object, *, on_event: Callable[[Event], None], **__: object
    ) -> FakeGossip:
        return cls(on_event)

    def stats(self) -> dict[str, int]:
        return {"health_score": 2}

    def heed_refusals(self, *, is_heeded: bool) -> None:
        self.uses_crash_evidence = is_heeded

    @property
    def local(self) -> Member:
        return member("me")

    def member(self, name: MemberName) -> Member:
        return member(name, MemberStatus.LEFT if name == "left" else MemberStatus.ALIVE)

    def coordinate_news(self, after: int) -> tuple[int, list[MemberName]]:
        return 5, [] if after else [MemberName("moved"), MemberName("left")]

    def cached_coordinate(self, _: MemberName) -> str:
        return "here"

    def accusations(self, _: MemberName) -> tuple[()]:
        return ()

    def failed(self) -> list[tuple[Member, float]]:
        return [(member("s0", MemberStatus.FAILED, role="consul", svcmesh="1"), 0.0)]


def member(name: str, status: MemberStatus = MemberStatus.ALIVE, **tags: str) -> Member:
    address = Address("10.0.0.1", 8301)
    return Member(MemberName(name), address, tags, status, Incarnation(1), bytes(6))
