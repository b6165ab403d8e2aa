"""Each row of the join rules, and the nearest situations to which it must not apply."""

import pytest

from gossip import Ending, JoinResult
from svcmesh.cluster.common.join_rules import (
    JoinLimit,
    JoinOutcome,
    PeerUse,
    PoolKnowledge,
    PoolServers,
    may_repeat_join,
    next_step,
    outcome_of,
)

# The outcome, servers, former peers, limit and seconds since the first attempt, and then the step.
ROWS = """\
NO_REPLY  FOUND     DIALED    RETRY_MAX   0    EXIT
NO_REPLY  MISSING   FALLBACK  RETRY_MAX   0    EXIT
NO_REPLY  NONE      NONE      START_JOIN  0    EXIT
NOT_SENT  UNKNOWN   NONE      START_JOIN  0    EXIT
REFUSED   FOUND     DIALED    START_JOIN  0    EXIT
REFUSED   MISSING   FALLBACK  START_JOIN  0    EXIT
NO_REPLY  UNFORMED  DIALED    START_JOIN  0    EXIT
NO_REPLY  UNKNOWN   DIALED    START_JOIN  0    KEEP_JOINING
NOT_SENT  MISSING   FALLBACK  START_JOIN  0    KEEP_JOINING
NO_REPLY  MISSING   FALLBACK  START_JOIN  0    DIAL_PEERS
REFUSED   MISSING   FALLBACK  -           99   IGNORE_PEERS
REFUSED   MISSING   DIALED    -           0    KEEP_JOINING
NO_REPLY  MISSING   FALLBACK  -           0    DIAL_PEERS
NOT_SENT  MISSING   FALLBACK  -           9.9  KEEP_JOINING
NOT_SENT  MISSING   FALLBACK  -           10   DIAL_PEERS
NOT_SENT  MISSING   NONE      -           10   KEEP_JOINING
NO_REPLY  FOUND     NONE      -           0    DONE
JOINED    FOUND     NONE      -           0    DONE
NO_REPLY  ITSELF    NONE      -           999  KEEP_JOINING
NOT_SENT  NONE      NONE      -           999  KEEP_JOINING
JOINED    UNFORMED  NONE      -           999  KEEP_JOINING
JOINED    MISSING   FALLBACK  -           999  KEEP_JOINING
JOINED    NONE      NONE      -           299  KEEP_JOINING
JOINED    NONE      NONE      -           300  DONE
JOINED    ITSELF    NONE      -           0    DONE
JOINED    UNKNOWN   NONE      -           0    DONE"""


@pytest.mark.parametrize("row", ROWS.splitlines(), ids=lambda row: " ".join(row.split()))
def test_first_row_that_applies_decides_the_next_step(row):
    outcome, servers, peers, limit, tried_s, step = row.split()
    knowledge = PoolKnowledge(PoolServers[servers], PeerUse[peers])
    limit = None if limit == "-" else JoinLimit[limit]
    assert next_step(JoinOutcome[outcome], knowledge, limit, tried_s=float(tried_s)).name == step


@pytest.mark.parametrize(
    ("endings", "has_all_addresses", "outcome"),
    [
        ((), True, JoinOutcome.JOINED),
        ((), False, JoinOutcome.NOT_SENT),
        ((Ending.NO_REPLY,), True, JoinOutcome.NO_REPLY),
        ((Ending.NO_REPLY,), False, JoinOutcome.NOT_SENT),
        ((Ending.NO_REPLY, Ending.NOT_SENT), True, JoinOutcome.NOT_SENT),
        (tuple(Ending), False, JoinOutcome.REFUSED),
    ],
)
def test_refusal_outranks_a_local_error_which_outranks_silence(endings, has_all_addresses, outcome):
    result = JoinResult(1, (("a", "any text"),) * len(endings), endings=endings)
    assert outcome_of(result, has_all_addresses=has_all_addresses) is outcome


def test_every_agent_may_repeat_its_join_except_an_only_server_with_live_clients():
    assert all(may_repeat_join(servers, has_live_peers=False) for servers in PoolServers)
    stopped = [one for one in PoolServers if not may_repeat_join(one, has_live_peers=True)]
    assert stopped == [PoolServers.ITSELF]
