"""The indexes that a watcher gets if its own comes from another agent."""

from itertools import cycle, islice
from random import Random

import pytest

from svcmesh.api.common.foreign_indexes import BALANCED_S, PACED_WAIT_S, ForeignIndexes
from svcmesh.api.common.parameters import ReadOptions

WAIT_S = 300.0


class Agent:
    def __init__(self, index, seed=0):
        self.index, self._foreign = index, ForeignIndexes(Random(seed))

    def ask(self, index, *, now=0.0, client="watcher", source="web"):
        """Return how long a query blocks if nothing changes, and the index of its response."""
        options = self._foreign.to_local(
            ReadOptions(index, WAIT_S), self.index, source=source, client=client, now=now
        )
        blocks_s = options.wait_s if options.index == self.index else 0
        return blocks_s, self._foreign.to_client(options, self.index, source=source)


def test_own_index_blocks_and_a_lower_one_returns_at_once():
    agent = Agent(100)
    assert agent.ask(99) == (0, 100)
    assert agent.ask(100) == (WAIT_S, 100)


def test_equal_index_that_the_agent_has_not_returned_gets_a_higher_one():
    agent = Agent(100)
    agent.ask(0, source="db")
    blocks_s, index = agent.ask(100)
    assert (blocks_s, index > 100) == (PACED_WAIT_S, True)


def test_alias_blocks_until_a_change_and_then_rises():
    agent = Agent(100)
    blocks_s, alias = agent.ask(5000)
    assert (blocks_s, alias > 5000) == (0, True)
    assert agent.ask(alias) == (WAIT_S, alias)
    assert agent.ask(alias, source="db", client="other")[0] == 0
    agent.index += 1
    assert agent.ask(alias) == (0, alias + 1)
    agent.index = 10_000
    assert agent.ask(alias + 1) == (0, 10_000)


def test_two_agents_give_one_foreign_index_different_aliases():
    assert Agent(100, seed=1).ask(5000) != Agent(100, seed=2).ask(5000)


def test_identical_watchers_that_move_together_block_again():
    agent = Agent(100)
    aliases = [agent.ask(5000)[1] for _ in range(3)]
    assert [agent.ask(alias) for alias in aliases] == [(WAIT_S, alias) for alias in aliases]


def test_watcher_behind_a_load_balancer_is_paced_and_uses_one_index_for_each_request():
    agents, index, now, seen = [Agent(100), Agent(200), Agent(300)], 0, 0.0, []
    for agent in islice(cycle(agents), 200):
        blocks_s, index = agent.ask(index, now=now)
        now += blocks_s
        seen.append((blocks_s, index))
    first = seen[10][1]
    assert seen[10:] == [(PACED_WAIT_S, first + number) for number in range(190)]


def test_known_index_is_not_trusted_while_the_watcher_is_behind_a_load_balancer():
    agent = Agent(100)
    agent.ask(5000)
    _, alias = agent.ask(9000)
    assert agent.ask(alias, now=1) == (PACED_WAIT_S, alias + 1)
    assert agent.ask(alias + 1, now=BALANCED_S) == (WAIT_S, alias + 1)


@pytest.mark.parametrize("index", [2**30, 2**31 - 3, 2**31 - 2, 2**31 - 1, 2**31, 2**64 - 1])
def test_index_of_one_client_affects_no_other_and_no_response_exceeds_32_bits(index):
    agent = Agent(100)
    for _ in range(5):
        agent.index += 1
        _, index = agent.ask(index)
        assert index < 2**31
    assert agent.ask(0, client="other") == (0, 105)
    assert 5000 < agent.ask(5000, client="other")[1] < 10_000


def test_watchers_with_the_same_alias_each_see_the_last_change():
    agent = Agent(100)
    _, shared = agent.ask(5000)
    agent.index += 1
    _, first = agent.ask(shared)
    agent.index += 1
    _, second = agent.ask(shared, client="other")
    assert agent.ask(first) == (0, second)
    assert agent.ask(second, client="other") == (WAIT_S, second)
    assert shared < first < second


def test_search_for_an_unused_alias_ends_at_32_bits():
    given = ReadOptions(99, WAIT_S, index_min=2**31 - 2)
    to_client = ForeignIndexes(Random(0)).to_client
    assert {to_client(given, index, source="web") for index in (100, 101, 102)} == {2**31 - 1}


def test_alias_keeps_its_meaning_when_the_agents_own_index_reaches_it():
    agent = Agent(100)
    _, alias = agent.ask(5000)
    agent.index = alias
    assert agent.ask(0, client="other") == (0, alias)
    assert agent.ask(alias) == (0, alias + 1)
    assert agent.ask(alias + 1) == (WAIT_S, alias + 1)


def test_watchers_on_one_host_with_different_aliases_block_again_soon_after_a_restart():
    agent = Agent(100)
    aliases = [agent.ask(index, now=0.1)[1] for index in (5000, 9000, 7000)]
    assert [agent.ask(alias, now=6) for alias in aliases] == [(WAIT_S, one) for one in aliases]


def test_watcher_that_has_long_been_behind_a_load_balancer_is_paced_for_a_minute():
    agent = Agent(100)
    *_, alias = (agent.ask(5000 * now, now=now)[1] for now in range(1, 31, 3))
    assert agent.ask(alias, now=80) == (PACED_WAIT_S, alias + 1)
    assert agent.ask(alias + 1, now=90) == (WAIT_S, alias + 1)


def test_paced_watcher_gets_a_change_without_waiting():
    agent = Agent(100)
    agent.ask(5000)
    agent.index += 1
    assert agent.ask(9000)[0] == 0


@pytest.mark.parametrize("index", [2**31 - 2, 2**40])
def test_index_without_room_for_an_alias_is_replaced_by_the_agents_own(index):
    assert Agent(100).ask(index) == (0, 100)
