"""The network tests of `svcmesh doctor` end in time, however many members do not answer."""

import asyncio
from types import SimpleNamespace

from gossip.config import GossipConfig
from gossip.driver.diagnosis import Diagnosis
from gossip.errors import StateError
from gossip.serf.events import Member, MemberStatus
from gossip.swim.hubs.topology import Topology
from gossip.types import Address
from svcmesh.diagnostics.detectors.agent import AgentFacts
from svcmesh.diagnostics.doctor import OPEN_TESTS_MAX, Doctor
from tests.support.virtual import VirtualLoop

ADDRESS = Address("10.0.0.1", 8301)


class FakeGossip:
    """A pool whose members behave as their names say. Only those named `fine` answer."""

    local = SimpleNamespace(name="self", address=ADDRESS)
    topology = Topology("self")

    def __init__(self, **counts):
        self._members = [
            Member(f"{kind}-{n}", ADDRESS, {}, status, 1, b"")
            for kind, count in counts.items()
            for status in [MemberStatus.FAILED if kind == "failed" else MemberStatus.ALIVE]
            for n in range(count)
        ]
        self.open = self.most_open = 0

    def members(self):
        return self._members

    def failed(self):
        return [(one, 0.0) for one in self._members if one.status is MemberStatus.FAILED]

    def is_suspect(self, name):
        return name.startswith("suspect")

    def seal_key(self, _address):
        return None

    async def diagnose(self, name):
        if name.startswith("removed"):
            raise StateError(name)
        self.open += 1
        self.most_open = max(self.most_open, self.open)
        await asyncio.sleep(0.005 if name.startswith("fine") else 6)
        self.open -= 1
        if name.startswith("fine"):
            return Diagnosis(name, ADDRESS, 0.001, 0, 1400, 0.001, "")
        return Diagnosis(name, ADDRESS, None, 3, 0, None, "i/o timeout")


def examine(gossip):
    """Return the reports by member name, and the duration of the run."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        began_at = runner.get_loop().time()

        async def run():
            pool = SimpleNamespace(gossip=gossip, keys=None)
            return await Doctor(pool, GossipConfig(), AgentFacts, ()).examine()

        members = runner.run(run()).members
        return {one.diagnosis.name: one for one in members}, runner.get_loop().time() - began_at


def test_all_live_members_and_the_latest_failed_ones_are_tested():
    members, took_s = examine(FakeGossip(failed=6000, fine=200, silent=100))
    untested = {name for name, member in members.items() if not member.is_tested}
    assert untested == {f"failed-{n}" for n in range(6000 - 16)}
    assert members["failed-0"].problems == ("has failed, and was not tested",)
    assert took_s < 8


def test_run_ends_at_the_deadline_and_blames_no_untested_member():
    gossip = FakeGossip(silent=1666)
    members, took_s = examine(gossip)
    assert took_s < 10.1
    assert gossip.most_open <= OPEN_TESTS_MAX
    assert len(members) == 1666
    assert {(one.is_tested, bool(one.problems)) for one in members.values()} == {
        (True, True),
        (False, False),
    }


def test_many_suspects_do_not_keep_responsive_members_from_being_tested():
    members, _ = examine(FakeGossip(suspect=1000, fine=200))
    assert all(members[f"fine-{n}"].is_tested for n in range(200))


def test_member_that_is_removed_during_the_run_is_not_tested():
    members, _ = examine(FakeGossip(removed=1, fine=1))
    assert (members["removed-0"].is_tested, members["fine-0"].is_tested) == (False, True)
