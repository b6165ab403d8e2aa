"""The attempts of `Joiner` over time, with scripted join results."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from gossip import JoinResult
from svcmesh.cluster.common import joining
from svcmesh.cluster.common.join_rules import PeerUse, PoolServers
from svcmesh.cluster.common.joining import SEARCH_S, SHARED_BY, STILL_SEARCHING, Joiner
from svcmesh.errors import JoinError
from tests.support.virtual import in_virtual_time

JOINED, REFUSED = JoinResult(2, ()), JoinResult(0, (("a", "refused"),))
PARTLY = JoinResult(1, REFUSED.errors)
SEARCHING = JoinResult(1, (("b", STILL_SEARCHING),))


@pytest.fixture(autouse=True)
def median_randomness(monkeypatch):
    monkeypatch.setattr(joining, "Random", lambda: SimpleNamespace(random=lambda: 0.5))


class Pool:
    def __init__(self, result, *, size=2, is_complete=False, replays=False):
        self.result, self.size, self.is_complete, self.missing = result, size, is_complete, ""
        self.gossip, self.times, self.on_exhausted = self, [], Mock()
        self.servers = PoolServers.UNKNOWN
        self.joiner = Joiner(
            self,
            replays=replays,
            missing_peers=lambda: self.missing,
            knowledge=lambda: (
                PoolServers.FOUND if self.is_complete else self.servers,
                PeerUse.NONE,
            ),
        )

    def members(self):
        return []

    def present_count(self):
        return self.size

    async def join(self, addresses, **options):
        self.times.append(round(asyncio.get_running_loop().time()))
        self.options = options
        return self.result

    async def configure(self, addresses=("a", "b"), *, attempts_max=0, wait_s=0.5):
        self.joiner.keep_trying(
            addresses, interval_s=10, attempts_max=attempts_max, on_exhausted=self.on_exhausted
        )
        await asyncio.sleep(wait_s)


@in_virtual_time
@pytest.mark.parametrize("replays", [False, True])
async def test_only_a_configured_join_replays_events_stops_early_and_is_remembered(replays):
    pool = Pool(PARTLY, replays=replays)
    pool.joiner.is_enough, pool.joiner.on_explicit_join = any, Mock()
    await pool.joiner.join(["a"])
    assert (pool.options, pool.joiner.has_unreached) == ({"replay": False, "until": None}, False)
    await pool.joiner.join(["a"], is_start=True)
    assert (pool.options, pool.joiner.has_unreached) == ({"replay": replays, "until": any}, True)
    pool.joiner.on_explicit_join.assert_called_once()


@in_virtual_time
@pytest.mark.parametrize(
    ("result", "size", "is_start", "is_alone"),
    [
        (JOINED, 1, True, True),
        (JOINED, 2, True, False),
        (PARTLY, 1, True, False),
        (JOINED, 1, False, False),
    ],
)
async def test_agent_has_no_peers_only_if_all_configured_addresses_are_its_own(
    result, size, is_start, is_alone
):
    joiner = Pool(result, size=size).joiner
    joiner.on_only_ourselves = Mock()
    await joiner.join(["a"], is_start=is_start)
    assert joiner.on_only_ourselves.called is is_alone


@in_virtual_time
@pytest.mark.parametrize(
    ("is_start", "is_complete", "last_at"),
    [(True, False, SEARCH_S + 1), (False, True, SEARCH_S + 1), (True, True, 0)],
)
async def test_join_outlasts_a_peers_search_for_its_former_cluster(is_start, is_complete, last_at):
    pool = Pool(JoinResult(1, SEARCHING.errors + REFUSED.errors), is_complete=is_complete)
    await pool.joiner.join(["a"], is_start=is_start)
    assert pool.times[-1] == last_at


@in_virtual_time
@pytest.mark.parametrize(
    ("errors", "addresses", "ends"),
    [((), ["a"], True), (REFUSED.errors, ["a"], False), ((), ["a", "provider=unknown"], False)],
)
async def test_search_ends_early_only_if_every_configured_address_answers(errors, addresses, ends):
    pool, end_search = Pool(JOINED), Mock()
    await pool.configure(addresses)
    pool.result, pool.times = JoinResult(0, SEARCHING.errors + errors), []
    for _ in range(2):
        pool.joiner.check_addresses(end_search)
        pool.joiner.check_addresses(pytest.fail)  # One check runs at a time.
        await asyncio.sleep(1)
    assert (end_search.call_count, len(pool.times)) == ((2, 4) if ends else (0, 2))


@in_virtual_time
async def test_search_does_not_end_before_the_addresses_are_known():
    Pool(JOINED).joiner.check_addresses(pytest.fail)
    assert asyncio.all_tasks() == {asyncio.current_task()}


@in_virtual_time
@pytest.mark.parametrize(("result", "gives_up"), [(REFUSED, True), (PARTLY, False)])
async def test_agent_gives_up_at_the_limit_unless_an_address_is_its_own(result, gives_up):
    pool = Pool(result, size=1)
    await pool.configure(attempts_max=2, wait_s=60)
    assert (pool.on_exhausted.called, pool.times[-1] == 10) == (gives_up, gives_up)


@in_virtual_time
@pytest.mark.parametrize("has_joined", [False, True])
@pytest.mark.parametrize("is_reload", [False, True])
async def test_limit_is_lifted_only_for_a_reload_after_a_join(is_reload, has_joined):
    pool = Pool(JOINED)
    if has_joined:
        await pool.joiner.join(["a"])
    if is_reload:
        await pool.configure([])
    pool.result = REFUSED
    await pool.configure(attempts_max=1)
    assert pool.on_exhausted.called is not (is_reload and has_joined)


@in_virtual_time
async def test_reload_without_addresses_ends_the_retries_and_their_failure():
    pool = Pool(REFUSED)
    await pool.configure()
    await pool.configure([], wait_s=60)
    assert (pool.times, pool.joiner.failure, pool.joiner.has_unreached) == ([0], None, False)


@in_virtual_time
@pytest.mark.parametrize("repair", [{"result": JOINED}, {"is_complete": True}])
async def test_failure_keeps_its_start_time_until_it_is_resolved(repair):
    pool = Pool(PARTLY, size=1)
    with patch("time.time", asyncio.get_running_loop().time):
        await pool.configure(attempts_max=2, wait_s=11)
    assert pool.joiner.failure.since_utc == 0
    vars(pool).update(repair)
    await asyncio.sleep(20)
    assert pool.joiner.failure is None


@in_virtual_time
@pytest.mark.parametrize(
    ("result", "size", "count"), [(PARTLY, 2, 4), (PARTLY, 4 * SHARED_BY, 1), (JOINED, 2, 1)]
)
async def test_unreached_addresses_are_retried_each_interval_by_few_members(result, size, count):
    pool = Pool(result, size=size)
    await pool.configure(wait_s=39)
    assert len(pool.times) == count


@in_virtual_time
@pytest.mark.parametrize(
    ("size", "times"), [(SHARED_BY, [5, 6, 8, 18, 28]), (2 * SHARED_BY, [6, 9, 18])]
)
async def test_rejoining_backs_off_and_is_slower_in_a_large_pool(size, times):
    pool = Pool(JOINED, size=size)
    await pool.configure()
    pool.result, pool.missing, pool.times = REFUSED, "no server is left", []
    await asyncio.sleep(30)
    assert (pool.times, pool.joiner.failure.why) == (times, "a: refused")
    pool.missing = ""
    await asyncio.sleep(30)
    assert pool.joiner.failure is None


@in_virtual_time
async def test_failed_auto_join_during_a_search_neither_ends_it_nor_logs_a_traceback(caplog):
    pool = Pool(JOINED)
    await pool.configure(["provider=unknown"])
    pool.joiner.check_addresses(pytest.fail)
    await asyncio.sleep(1)
    assert "Traceback" not in caplog.text


@in_virtual_time
@pytest.mark.parametrize("missing", ["", "no other server is left"])
@pytest.mark.parametrize(("size", "keeps_joining"), [(1, True), (2, False)])
async def test_only_server_keeps_joining_only_without_live_clients(missing, size, keeps_joining):
    pool = Pool(PARTLY)
    pool.missing = missing
    await pool.configure(wait_s=20)
    pool.servers, pool.size, pool.times = PoolServers.ITSELF, size, []
    await asyncio.sleep(30)
    assert bool(pool.times) is keeps_joining


@in_virtual_time
async def test_only_server_with_live_clients_retries_until_a_join_has_succeeded():
    pool = Pool(PARTLY, size=1)
    await pool.configure(attempts_max=1)
    pool.servers, pool.size, pool.times = PoolServers.ITSELF, 2, []
    await asyncio.sleep(60)
    assert len(pool.times) == 1


EC2 = "provider=aws tag_key=role tag_value=server"


def script_lookups(monkeypatch, *succeeds):
    """Make the lookups succeed or fail in this order. Return whether each one was patient."""
    patience = []

    async def find_addresses(entries, *, is_patient):
        patience.append(is_patient)
        if succeeds[len(patience) - 1]:
            return ["a"], ""
        if len(entries) == 1:
            raise JoinError("timed out")
        return ["a"], "timed out"

    monkeypatch.setattr(joining, "find_addresses", find_addresses)
    return patience


@in_virtual_time
@pytest.mark.parametrize("entries", [[EC2], [EC2, "a"]])
async def test_every_second_lookup_is_patient_while_lookups_fail(monkeypatch, entries):
    patience = script_lookups(monkeypatch, False, False, False, True, True, True)
    pool = Pool(REFUSED)
    for _ in range(6):
        with pytest.raises(JoinError):
            await pool.joiner.join(entries, is_start=True)
    assert patience == [False, True, False, True, False, False]


@in_virtual_time
async def test_start_join_waits_for_a_slow_ec2_before_it_gives_up(monkeypatch):
    patience = script_lookups(monkeypatch, False, True)
    pool = Pool(JOINED)
    await pool.joiner.join_at_start([EC2], has_retry_join=False)
    assert (patience, pool.joiner.has_answer) == ([False, True], True)


@in_virtual_time
@pytest.mark.parametrize(
    ("entry", "succeeds"), [(EC2, (False, False)), (EC2, (True,)), ("exec=false", (False,))]
)
async def test_start_join_repeats_only_a_failed_lookup_in_ec2(monkeypatch, entry, succeeds):
    patience = script_lookups(monkeypatch, *succeeds)
    with pytest.raises(JoinError):
        await Pool(REFUSED).joiner.join_at_start([entry], has_retry_join=False)
    assert len(patience) == len(succeeds)
