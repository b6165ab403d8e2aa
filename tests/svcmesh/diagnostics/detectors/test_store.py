import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.diagnostics.detectors.store import LostConsul, StoreFacts, store_problems
from svcmesh.diagnostics.problems import Severity, sentence
from svcmesh.store.server.no_leader import NoLeaderCause, NoLeaderDiagnosis

SERVERS = [KnownServer("a", "n1", ("10.0.0.1", 8300), 3, ServerLiveness.ALIVE)]


def told(facts: StoreFacts, rights: Authorizer = EVERYTHING) -> list[str]:
    return [sentence(one) for one in store_problems(facts, ResultFilter(rights), lambda _: [])]


@pytest.mark.parametrize("fate", list(NoLeaderCause))
def test_that_nobody_leads_is_said_only_where_that_is_so(fate: NoLeaderCause) -> None:
    (text,) = told(
        StoreFacts(SERVERS, outlook=NoLeaderDiagnosis(fate, "the certificate of n1", "Renew it."))
    )
    is_elsewhere = fate not in (NoLeaderCause.UNDECIDED, NoLeaderCause.DOWN)
    assert ("has no leader" in text) is not is_elsewhere
    assert text.endswith("(the certificate of n1). Renew it.")


def test_while_the_store_is_consuls_nobody_misses_a_leader_of_our_servers() -> None:
    facts = StoreFacts(
        SERVERS,
        outlook=NoLeaderDiagnosis(NoLeaderCause.OUTSIDE, "", ""),
        counts=False,
        is_missed=False,
    )
    (problem,) = store_problems(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert problem.severity is Severity.WARNING
    assert "cannot be migrated from Consul yet" in problem.text


def test_a_store_that_was_moving_when_our_servers_were_lost_is_nobodys() -> None:
    facts = StoreFacts(
        SERVERS, outlook=NoLeaderDiagnosis(NoLeaderCause.DOWN, "", "Start n1."), counts=False
    )
    (problem,) = store_problems(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert problem.severity is Severity.OUTAGE
    assert "was being migrated from Consul" in problem.text
    assert "Start n1." in problem.advice
    assert "`svcmesh migrate store -back -force`" in problem.advice


@pytest.mark.parametrize("has_returned", [False, True])
def test_that_consuls_servers_are_lost_is_an_outage_also_without_a_server_of_ours(
    has_returned: bool,
) -> None:
    lost = LostConsul(["s2", "s3"], has_returned=has_returned)
    (problem,) = store_problems(
        StoreFacts(lost_consul=lost), ResultFilter(EVERYTHING), lambda _: []
    )
    assert problem.severity is Severity.OUTAGE
    assert "Consul servers that have no leader" in problem.text
    assert "Restart Consul on s2, s3, " in problem.advice
    assert ("`svcmesh migrate store -force`" in problem.advice) is has_returned


def test_nobody_is_told_to_give_up_disks_of_servers_that_are_alive() -> None:
    failed = KnownServer("b", "n2", ("10.0.0.2", 8300), 3, ServerLiveness.FAILED)
    assert "elect a leader in seconds" in told(StoreFacts(SERVERS))[0]
    assert "Restart n2. If their disks are lost" in told(StoreFacts([*SERVERS, failed]))[0]


def test_who_may_not_see_a_server_is_not_told_its_name() -> None:
    cut_off = StoreFacts(
        SERVERS, outlook=NoLeaderDiagnosis(NoLeaderCause.CUT_OFF, "n1 is silent", "")
    )
    one_silent = StoreFacts(SERVERS, has_leader=True, unreached={"n1": "n1 is silent"})
    for facts in (cut_off, one_silent):
        (text,) = told(facts, Authorizer(()))
        assert "n1" not in text


def test_a_server_whose_port_is_closed_to_this_agent_is_a_problem_before_it_is_needed() -> None:
    facts = StoreFacts(SERVERS, has_leader=True, unreached={"n1": "no answer"})
    (problem,) = store_problems(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert problem.severity is Severity.DEGRADED
    assert "cannot reach n1" in problem.text
