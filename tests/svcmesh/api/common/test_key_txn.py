"""`get-or-empty` among other operations, and transactions that must fail as a whole."""

import pytest

from svcmesh.api.common.key_txn import TRIES_MAX, run_keys
from svcmesh.net.http.messages import ApiError
from svcmesh.store.state.operations import KvOperation
from tests.svcmesh.api.direct import call_for


def run(agent, *texts, fails=False, rejected=()):
    """Run operations of the form `VERB KEY`."""
    operations = [KvOperation(*text.split(), b"", 0, 0, "") for text in texts]
    return run_keys(call_for(agent), operations, fails=fails, rejected=rejected)


async def test_empty_entries_keep_their_place_among_the_other_results(agent):
    await run(agent, "set t/1", "set t/2", "set old")
    outcome = await run(
        agent,
        *("delete old", "check-not-exists x", "get-or-empty a", "set b"),
        *("get-tree t/", "get-or-empty c", "get-or-empty b"),
    )
    assert [entry[0] for entry, _ in outcome.results] == ["a", "b", "t/1", "t/2", "c", "b"]


async def test_only_a_transaction_with_a_write_enters_the_raft_log(agent):
    await run(agent, "set a", "get a")
    await run(agent, "get a", "get-or-empty b")
    assert agent.store.state.index == 1


@pytest.mark.parametrize("rejection", [{"fails": True}, {"rejected": [1]}])
async def test_rejected_transaction_writes_nothing_and_reports_only_other_errors(agent, rejection):
    assert not (await run(agent, "set a", "set b", **rejection)).problems
    outcome = await run(agent, "set a", "set b", "get-or-empty c", "get d", **rejection)
    assert [position for position, _ in outcome.problems] == [3]
    assert agent.store.keys.row("a") is None


async def test_key_that_keeps_appearing_and_vanishing_ends_the_retries(agent):
    query = agent.store.query

    async def query_and_toggle(*arguments, **options):
        result = await query(*arguments, **options)
        await run(agent, "set a" if agent.store.keys.row("a") is None else "delete a")
        return result

    agent.store.query = query_and_toggle
    with pytest.raises(ApiError, match="change too fast"):
        await run(agent, "get-or-empty a")
    assert len(agent.store.modes) == TRIES_MAX


async def test_failed_check_is_reported_without_a_retry(agent):
    outcome = await run(agent, "get missing")
    assert ([position for position, _ in outcome.problems], len(agent.store.modes)) == ([0], 1)


async def test_existing_key_keeps_its_entry_next_to_a_missing_one(agent):
    await agent.store.write_key("a", b"value")
    outcome = await run(agent, "get-or-empty missing", "get-or-empty a")
    assert outcome.results[1] == (await run(agent, "get a")).results[0]
