from dnsserver.driver.recursion import Failure
from svcmesh.diagnostics.detectors.dns import dns_problems
from svcmesh.diagnostics.problems import Cause, Severity
from svcmesh.dns.server import DnsFacts


def test_unresponsive_recursors_are_reported() -> None:
    assert list(dns_problems(DnsFacts(), "n1")) == []
    assert list(dns_problems(DnsFacts(2), "n1")) == []
    dead = Cause("10.0.0.1:53: no reply within 1 s", since_utc=7.0)
    failure = Failure(("10.0.0.1", 53), 7.0, "no reply within 1 s")
    (one_of_two,) = dns_problems(DnsFacts(2, [failure]), "n1")
    (all_of_them,) = dns_problems(DnsFacts(1, [failure]), "n1")
    assert (one_of_two.severity, one_of_two.causes) == (Severity.WARNING, (dead,))
    assert (all_of_them.severity, all_of_them.since_utc) == (Severity.DEGRADED, 7.0)


def test_forwarding_loop_is_reported_as_a_loop() -> None:
    cause = Cause("127.0.0.53:53: forwarding loop", since_utc=7.0)
    failure = Failure(("127.0.0.53", 53), 7.0, "forwarding loop")
    (problem,) = dns_problems(DnsFacts(1, looping_recursors=[failure]), "n1")
    assert (problem.severity, problem.causes) == (Severity.DEGRADED, (cause,))
    assert "DNS forwarding loop" in repr(problem)


def test_unresolved_host_name_is_reported_until_recursors_are_set() -> None:
    (problem,) = dns_problems(DnsFacts(unresolved_host="db.example.com"), "n1")
    assert "db.example.com" in str(problem)
    assert list(dns_problems(DnsFacts(1, unresolved_host="db.example.com"), "n1")) == []


def test_recursors_are_not_advised_for_an_address_that_is_no_host_name() -> None:
    assert list(dns_problems(DnsFacts(unresolved_host="10.0.0.1 "), "n1")) == []
