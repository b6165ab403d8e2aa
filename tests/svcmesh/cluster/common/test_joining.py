import asyncio
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from gossip import JoinResult
from gossip.serf.events import (
    MemberStatus,
)
from svcmesh.cluster.common.join_rules import PeerUse, PoolServers
from svcmesh.cluster.common.joining import first_pauses_s, retry_join
from svcmesh.cluster.common.missing import MissingMembers
from svcmesh.errors import JoinUnreachableError
from tests.support.builders import new_joiner
from tests.support.patience import until

IN_WAN = PoolServers.UNKNOWN, PeerUse.NONE


class Pool:
    """A fake pool in which only the n-th join attempt succeeds."""

    def __init__(self, answers_at: int) -> None:
        self.attempts: list[Sequence[str]] = []
        self._answers_at = answers_at

    async def join(self, addresses: Sequence[str]) -> None:
        self.attempts.append(addresses)
        if len(self.attempts) != self._answers_at:
            raise JoinUnreachableError([(address, "refused") for address in addresses])


def pool_of(gossip: object, *, present: int) -> Any:
    return SimpleNamespace(gossip=gossip, present_count=lambda: present, members=list)


def test_retry_join_tries_all_addresses_until_one_responds() -> None:
    pool = Pool(answers_at=3)
    asyncio.run(retry_join(pool.join, ["a", "b"], interval_s=0, attempts_max=0))
    assert pool.attempts == [["a", "b"]] * 3


def test_failed_attempt_logs_all_errors_in_one_line(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    pool = Pool(answers_at=2)
    asyncio.run(retry_join(pool.join, ["a", "b"], interval_s=0, attempts_max=0))
    assert caplog.messages == [
        "joining the cluster failed, next attempt in 0s: a: refused; b: refused"
    ]


def test_only_configured_joins_expand_exec_entries() -> None:
    asked: list[list[str]] = []

    class Gossip:
        async def join(
            self, addresses: Sequence[str], *, replay: bool, until: object
        ) -> JoinResult:
            asked.append(list(addresses))
            return JoinResult(1, ())

    async def main() -> None:
        joiner = new_joiner(pool_of(Gossip(), present=1), replays=False)
        # This is how the HTTP API joins.
        await joiner.join(["exec=echo 10.0.0.1"])
        await joiner.join(["exec=echo 10.0.0.1"], is_start=True)

    asyncio.run(main())
    assert asked == [["exec=echo 10.0.0.1"], ["10.0.0.1"]]


@pytest.mark.parametrize(
    ("contacted", "silent", "alive", "is_enough"),
    [(1, 2, 1, False), (2, 1, 2, True), (1, 0, 1, True), (1, 2, 2, True)],
    ids=["only itself", "another", "there is no other", "others have joined it"],
)
def test_reaching_only_itself_fails_if_other_addresses_did_not_respond(
    contacted: int, silent: int, alive: int, is_enough: bool
) -> None:
    class Gossip:
        async def join(self, _: Sequence[str], *, replay: bool, until: object) -> JoinResult:
            return JoinResult(contacted, (("10.0.0.2", "refused"),) * silent)

    joiner = new_joiner(pool_of(Gossip(), present=alive), replays=False)
    with nullcontext() if is_enough else pytest.raises(JoinUnreachableError):
        asyncio.run(joiner.join(["a", "b", "c"], seeks_others=True))
    assert joiner.has_answer is is_enough


def test_retry_join_gives_up_after_attempts_max() -> None:
    pool = Pool(answers_at=9)
    assert not asyncio.run(retry_join(pool.join, ["a"], interval_s=0, attempts_max=2))
    assert len(pool.attempts) == 2


def test_first_interval_is_split_into_doubling_delays() -> None:
    assert first_pauses_s(30.0) == [1.0, 2.0, 4.0, 8.0, 15.0]
    assert first_pauses_s(10.0) == [1.0, 2.0, 7.0]
    assert first_pauses_s(1.0) == [1.0]


def test_extra_early_attempts_do_not_count_toward_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pauses_s: list[float] = []

    async def sleep(pause_s: float) -> None:
        pauses_s.append(pause_s)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    pool = Pool(answers_at=99)
    assert not asyncio.run(retry_join(pool.join, ["a"], interval_s=30.0, attempts_max=3))
    assert sum(pauses_s) == 60.0
    assert pauses_s[-1] == 30.0


async def test_configured_addresses_are_rejoined_while_members_are_missing() -> None:
    asked, missing, alone = list[str](), [""], list[None]()

    class Gossip:
        answers = False

        async def join(
            self, addresses: Sequence[str], *, replay: bool, until: object
        ) -> JoinResult:
            asked.extend(addresses)
            return JoinResult(1, ()) if self.answers else JoinResult(0, (("a", "refused"),))

    gossip = Gossip()
    joiner = new_joiner(
        pool_of(gossip, present=2),
        replays=False,
        missing_peers=lambda: missing[0],
    )
    joiner.on_only_ourselves = lambda: alone.append(None)
    joiner.keep_trying(["a"], interval_s=0.001, attempts_max=0, on_exhausted=pytest.fail)
    await until(lambda: joiner.failure)
    assert joiner.failure is not None
    assert joiner.failure.why == "a: refused"
    gossip.answers = True
    await until(lambda: joiner.has_answer)
    assert joiner.failure is None
    asked.clear()
    await asyncio.sleep(0.01)
    assert not asked
    missing[0] = "no server is left"
    await until(lambda: asked)
    missing[0] = ""
    await joiner.close()
    assert not alone


def test_only_previously_seen_members_are_reported_missing() -> None:
    table: list[SimpleNamespace] = []

    def member(name: str, status: MemberStatus = MemberStatus.ALIVE) -> SimpleNamespace:
        return SimpleNamespace(name=name, status=status)

    subject = MissingMembers(
        lambda: sum(member.status is not MemberStatus.FAILED for member in table),
        lambda: [one for one in table if one.name.startswith("s")],
        kind=lambda _: "server",
    )
    reports = []
    for table[:] in (
        [member("me")],
        [member("me"), member("c")],
        [member("me"), member("c"), member("s1")],
        [member("me"), member("c"), member("s1", MemberStatus.FAILED)],
        [member("me"), member("c"), member("s2")],
        # Gossip sends no event when a member cancels its leave.
        [member("me"), member("c"), member("s2", MemberStatus.LEAVING)],
        [member("me")],
    ):
        reports.append(subject.describe_missing())
    assert reports == ["", "", "", "no server is left", "", "", "no server is left"]


def test_lost_datacenter_is_missing_while_others_remain() -> None:
    table: list[Any] = [SimpleNamespace(dc=dc, status=MemberStatus.ALIVE) for dc in ("dc2", "dc3")]
    subject = MissingMembers(lambda: 3, lambda: table, kind=lambda one: f"server in {one.dc}")
    assert subject.describe_missing() == ""
    table[1].status = MemberStatus.FAILED
    assert subject.describe_missing() == "no server in dc3 is left"
    table.append(SimpleNamespace(dc="dc3", status=MemberStatus.ALIVE))
    assert subject.describe_missing() == ""


async def test_partly_successful_join_is_repeated_until_all_addresses_respond() -> None:
    results = [JoinResult(2, ()), *[JoinResult(1, (("b", "refused"),))] * 2]

    class Gossip:
        async def join(
            self, addresses: Sequence[str], *, replay: bool, until: object
        ) -> JoinResult:
            return results.pop()

    joiner = new_joiner(pool_of(Gossip(), present=2), replays=False, knowledge=lambda: IN_WAN)
    joiner.keep_trying(["a", "b"], interval_s=0.001, attempts_max=0, on_exhausted=pytest.fail)
    await until(lambda: not results)
    assert joiner.failure is None
    await joiner.close()


class RespondingGossip:
    """A fake gossip instance in which every address responds."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def join(self, addresses: Sequence[str], *, replay: bool, until: object) -> JoinResult:
        self.asked.extend(addresses)
        return JoinResult(len(addresses), ())


async def test_join_is_repeated_until_every_auto_join_entry_succeeds(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    gossip, listed = RespondingGossip(), tmp_path / "addresses"
    joiner = new_joiner(pool_of(gossip, present=2), replays=False, knowledge=lambda: IN_WAN)
    places = ["a", f"exec=cat {listed}"]
    joiner.keep_trying(places, interval_s=0.001, attempts_max=0, on_exhausted=pytest.fail)
    await until(lambda: len(gossip.asked) > 1)
    listed.write_text("b")
    await until(lambda: not joiner.has_unreached)
    await joiner.close()
    assert gossip.asked[-2:] == ["a", "b"]
    assert caplog.text.count("only some of the addresses: cat: exit status 1") == 1


async def test_agent_does_not_conclude_that_it_has_no_peers_if_auto_join_failed() -> None:
    joiner = new_joiner(pool_of(RespondingGossip(), present=1), replays=False)
    joiner.on_only_ourselves = pytest.fail
    with pytest.raises(JoinUnreachableError, match="auto-join: false: exit status 1"):
        await joiner.join(["itself", "exec=false"], is_start=True, seeks_others=True)


def test_agent_that_never_had_peers_misses_none() -> None:
    subject = MissingMembers(iter([1, 2, 1]).__next__, tuple, kind=str)
    assert [subject.describe_missing() for _ in range(3)] == ["", "", "no other agent is left"]
