from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.lookups import LookupFacts, with_clients
from svcmesh.diagnostics.lookups.messages import FailingClient
from svcmesh.diagnostics.problems import Problem, Severity, Subject, format_problem
from tests.svcmesh.api.acl_fakes import rules

ALL = ResultFilter(EVERYTHING)
DOWN = Problem(Severity.OUTAGE, Subject.SERVICE, "DB", "is down", since_utc=900.0)


def facts(*clients: tuple[str, int]) -> LookupFacts:
    """Return facts in which each node, or each address at `n1`, looked up `db` that long ago."""
    found = [
        FailingClient("db", False, name, "" if "." in name else name, "n1", age_s)
        for name, age_s in clients
    ]
    return LookupFacts.of(found, at_utc=1000.0)


def test_outage_counts_the_clients_since_it_began_and_names_three() -> None:
    known = facts(("d", 1), ("b", 2), ("b", 3), ("10.7.0.7", 4), ("a", 99), ("earlier", 200))
    assert format_problem(with_clients(DOWN, known, ALL)) == (
        "DB: is down (looked up by 4 clients since then: 10.7.0.7, a, b and 1 more)"
    )


def test_clients_that_the_token_cannot_read_are_neither_named_nor_counted() -> None:
    known = facts(("a", 1), ("hidden", 1))
    some = ResultFilter(Authorizer(rules("node:r:a node:r:n1")))
    found = with_clients(DOWN, known, some)
    assert (found.clients, found.client_count) == (("a",), 1)
    without_agent = ResultFilter(Authorizer(rules("node:r:a")))
    assert with_clients(DOWN, known, without_agent) == DOWN
