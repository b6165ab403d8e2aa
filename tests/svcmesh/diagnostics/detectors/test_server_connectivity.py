from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.server_connectivity import contact_problems
from svcmesh.net.rpc.security import UNKNOWN_TOKEN
from svcmesh.store.server_connectivity import CLOSED, SILENT

ALL = ResultFilter(EVERYTHING)


def test_agent_rejected_by_servers_is_reported_with_the_reason() -> None:
    (problem,) = contact_problems({"batch": "unknown-authority"}, ALL)
    assert problem.name == "batch"
    assert problem.text.startswith("is cut off from the servers: its certificate and the servers'")
    assert problem.text.endswith("are from different CAs")
    assert "cannot use the KV store or locks" in problem.advice
    assert "still publishes its services" in problem.advice
    (early,) = contact_problems({"batch": "unknown-authority"}, ALL, is_store_authoritative=False)
    assert "after the store cutover" in early.advice


def test_not_yet_valid_certificate_suggests_checking_the_clock() -> None:
    (problem,) = contact_problems({"batch": "not-yet-valid"}, ALL)
    assert "by its clock, the servers' certificates are not valid yet" in problem.text
    assert problem.advice.startswith("Check its clock")


def test_deleted_agent_token_suggests_joining_again() -> None:
    (problem,) = contact_problems({"batch": UNKNOWN_TOKEN}, ALL)
    for phrase in "join again", "Stop the agent", "Rename svcmesh.hcl", "-server on a server":
        assert phrase in problem.advice


def test_agents_with_same_reason_are_one_problem_with_readable_names() -> None:
    (problem,) = contact_problems({"n1": "silent", "n2": "silent"}, ALL)
    assert (problem.name, problem.text) == ("", "2 agents are cut off from the servers")
    assert problem.causes[1].text == "n1, n2"
    (hidden,) = contact_problems({"n1": "silent", "n2": "silent"}, ResultFilter(Authorizer(())))
    assert "n1" not in hidden.causes[1].text


def test_unknown_reason_code_is_still_reported() -> None:
    (problem,) = contact_problems({"batch": "moon-phase"}, ALL)
    assert problem.text.startswith("is cut off from the servers: ")


def test_agent_that_is_alone_reports_only_what_its_isolation_does_not_explain() -> None:
    cut_off = {"n1": SILENT, "n2": CLOSED, "n3": "own-expired"}
    problems = contact_problems(cut_off, ResultFilter(EVERYTHING), is_alone=True)
    assert [problem.name for problem in problems] == ["n3"]
