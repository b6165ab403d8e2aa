from datetime import UTC, datetime

import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.diagnostics.detectors.certificates import CertificateFacts
from svcmesh.diagnostics.detectors.store import ConsulOutage, StoreFacts, store_problems
from svcmesh.diagnostics.findings import Facts, problems_of
from svcmesh.diagnostics.member_summary import MemberSummary
from svcmesh.diagnostics.problems import Severity, format_problem
from svcmesh.store.server.no_leader import NoLeaderCause, NoLeaderDiagnosis, uncertain

TAG = StoreTag(1, "cluster-id")
SERVERS = [KnownServer("a", "n1", ("10.0.0.1", 8300), 3, ServerLiveness.ALIVE, store=TAG)]


def messages(facts: StoreFacts, authorizer: Authorizer = EVERYTHING) -> list[str]:
    return [
        format_problem(one) for one in store_problems(facts, ResultFilter(authorizer), lambda _: [])
    ]


@pytest.mark.parametrize("fate", list(NoLeaderCause))
def test_no_leader_is_claimed_only_if_there_cannot_be_one_elsewhere(fate: NoLeaderCause) -> None:
    (text,) = messages(
        StoreFacts(
            SERVERS,
            no_leader_diagnosis=NoLeaderDiagnosis(fate, "the certificate of n1", "Renew it."),
        )
    )
    is_elsewhere = fate not in (NoLeaderCause.UNDECIDED, NoLeaderCause.DOWN)
    assert ("has no leader" in text) is not is_elsewhere
    assert text.endswith("(the certificate of n1). Renew it.")


@pytest.mark.parametrize("fate", list(NoLeaderCause))
def test_headline_for_a_missing_leader_names_the_failed_servers(fate: NoLeaderCause) -> None:
    failed = KnownServer("b", "n2", ("10.0.0.2", 8300), 3, ServerLiveness.FAILED)
    facts = StoreFacts([*SERVERS, failed], no_leader_diagnosis=NoLeaderDiagnosis(fate, "", ""))
    (problem,) = store_problems(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert problem.summary.endswith(" leader, because it has lost n2")


def test_missing_leader_is_only_a_warning_before_cutover() -> None:
    facts = StoreFacts(
        SERVERS,
        no_leader_diagnosis=NoLeaderDiagnosis(NoLeaderCause.OUTSIDE, "", ""),
        is_authoritative=False,
        is_required=False,
    )
    (problem,) = store_problems(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert problem.severity is Severity.WARNING
    assert "cannot be migrated from Consul yet" in problem.text


def test_losing_the_leader_during_cutover_is_an_outage() -> None:
    facts = StoreFacts(
        SERVERS,
        no_leader_diagnosis=NoLeaderDiagnosis(NoLeaderCause.DOWN, "", "Start n1."),
        is_authoritative=False,
    )
    (problem,) = store_problems(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert problem.severity is Severity.OUTAGE
    assert "was being migrated from Consul" in problem.text
    assert "Start n1." in problem.advice
    assert "`svcmesh migrate store -back -force`" in problem.advice


@pytest.mark.parametrize("has_returned", [False, True])
def test_leaderless_consul_is_an_outage_even_without_svcmesh_servers(
    has_returned: bool,
) -> None:
    lost = ConsulOutage(["s2", "s3"], is_rolled_back=has_returned)
    (problem,) = store_problems(
        StoreFacts(consul_outage=lost), ResultFilter(EVERYTHING), lambda _: []
    )
    assert problem.severity is Severity.OUTAGE
    assert "Consul servers that have no leader" in problem.text
    assert "Restart Consul on s2, s3, " in problem.advice
    assert ("`svcmesh migrate store -force`" in problem.advice) is has_returned


def test_recovery_is_suggested_only_if_a_server_has_failed() -> None:
    failed = KnownServer("b", "n2", ("10.0.0.2", 8300), 3, ServerLiveness.FAILED)
    assert "elect a leader in seconds" in messages(StoreFacts(SERVERS))[0]
    assert "Restart n2. If their disks are lost" in messages(StoreFacts([*SERVERS, failed]))[0]
    assert "-restore" not in messages(StoreFacts([*SERVERS, failed]))[0]


@pytest.mark.parametrize("names", [["n1"], ["n1", "n2", "n3"]])
@pytest.mark.parametrize("is_confirmed", [False, True])
def test_restore_is_suggested_if_all_servers_have_failed(names, is_confirmed) -> None:
    lost = [KnownServer(one, one, (one, 8300), 0, ServerLiveness.FAILED) for one in names]
    diagnosis = None if is_confirmed else uncertain(names)
    (message,) = messages(StoreFacts(lost, no_leader_diagnosis=diagnosis))
    assert "svcmesh init -restore" in message
    assert "raft recover" not in message


def test_unreadable_server_name_is_hidden() -> None:
    cut_off = StoreFacts(
        SERVERS, no_leader_diagnosis=NoLeaderDiagnosis(NoLeaderCause.CUT_OFF, "n1 is silent", "")
    )
    one_silent = StoreFacts(SERVERS, has_leader=True, unreachable_servers={"n1": "n1 is silent"})
    for facts in (cut_off, one_silent):
        (text,) = messages(facts, Authorizer(()))
        assert "n1" not in text


def test_unreachable_server_is_reported_while_there_is_a_leader() -> None:
    facts = StoreFacts(SERVERS, has_leader=True, unreachable_servers={"n1": "no answer"})
    (problem,) = store_problems(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert problem.severity is Severity.DEGRADED
    assert "cannot reach the server n1 on port 8300" in problem.text


@pytest.mark.parametrize(
    ("disks", "expiries", "advice"),
    [
        ({"n1": "full"}, {}, "Free or repair the disk of n1:"),
        ({}, {"n1": 9, "own": 9, "other": 9}, "Replace the expired certificate on n1, own,"),
        ({"n1": "low", "own": "full"}, {"n1": 11}, "All servers are alive"),
    ],
)
def test_first_advice_without_a_leader_is_the_known_cause(disks, expiries, advice):
    facts = Facts(
        node="own",
        at_utc=10,
        store=StoreFacts(SERVERS),
        members=MemberSummary(disks=disks),
        certificates=[
            CertificateFacts(name, "", datetime.fromtimestamp(at, UTC))
            for name, at in expiries.items()
        ],
    )
    first = next(problems_of(facts, ResultFilter(EVERYTHING), lambda _: []))
    assert first.advice.startswith(advice)
    assert ("in seconds" in first.advice) == advice.startswith("All")


@pytest.mark.parametrize(
    ("servers", "has_leader"), [(SERVERS, True), (SERVERS, False), ([], False)]
)
def test_missing_consul_servers_setting_is_the_only_problem_of_the_store(servers, has_leader):
    (message,) = messages(StoreFacts(servers, has_leader, lacks_consul_servers=True))
    assert "Set consul.servers on this agent" in message
