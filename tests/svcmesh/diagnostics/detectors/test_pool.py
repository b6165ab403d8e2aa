from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.pool import DuplicateName, JoinFacts, PoolFacts, pool_problems
from svcmesh.diagnostics.problems import sentence

REFUSED = JoinFacts("the cluster", "10.0.0.1: refused", 100.0)
OTHER_KEY = JoinFacts("the cluster", "10.0.0.1: decrypt-failed", 100.0)
PAIR = DuplicateName("n2", "10.0.0.2:8301", "10.0.0.3:8301", 100.0)


def said(facts: PoolFacts) -> list[str]:
    return [sentence(one) for one in pool_problems(facts, "n1", ResultFilter(EVERYTHING))]


def test_an_agent_in_its_pool_has_no_problem() -> None:
    assert said(PoolFacts()) == []


def test_who_is_alone_is_said_to_be_so_with_the_reason() -> None:
    (text,) = said(PoolFacts(is_alone=True, joins=[OTHER_KEY]))
    advice = (
        "Its gossip key differs from the cluster's. Correct encrypt, delete "
        "serf/local.keyring in its data_dir (which takes precedence), and restart it."
    )
    assert text == (
        "n1: cannot reach any other agent, and serves only its local state (joining the cluster "
        f"fails: 10.0.0.1: decrypt-failed). {advice}"
    )
    (text,) = said(PoolFacts(is_ready=False, joins=[OTHER_KEY]))
    assert text.endswith(advice)


def test_a_join_that_fails_is_told_whether_others_are_there_or_not() -> None:
    for facts in (PoolFacts(joins=[REFUSED]), PoolFacts(joins=[REFUSED], is_ready=False)):
        (text,) = said(facts)
        assert "joining the cluster fails: 10.0.0.1: refused" in text


def test_a_copy_of_a_machine_that_is_not_let_in_is_told_why() -> None:
    why = "10.0.0.1: Member 'c1' has conflicting node ID '6238b4cf-47ae-457b-b8eb-a2cda246f50c'"
    (text,) = said(PoolFacts(is_alone=True, joins=[JoinFacts("the cluster", why, 100.0)]))
    assert text.endswith("Delete node-id from one copy and restart there.")


def test_two_agents_with_one_name_are_told_with_their_addresses() -> None:
    (text,) = said(PoolFacts(namesakes=[PAIR]))
    assert "two agents have the name n2, at 10.0.0.2:8301 and at 10.0.0.3:8301" in text


def test_the_one_that_lost_its_name_says_who_has_it() -> None:
    own = DuplicateName("n1", "10.0.0.1:8301", "10.0.0.3:8301", 100.0)
    facts = PoolFacts(is_ready=False, namesakes=[own], name_is_at="10.0.0.3:8301")
    (text,) = said(facts)
    assert text.startswith("n1: the agent at 10.0.0.3:8301 has the same node name")
    (text,) = said(PoolFacts(is_ready=False, id_is_of="n3"))
    assert text.startswith("n1: n3 has the same node ID")
