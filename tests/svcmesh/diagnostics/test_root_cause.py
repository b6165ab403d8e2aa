"""Tests the ordering and nesting of problems, and the headline."""

import pytest
from msgspec.structs import replace

from svcmesh.diagnostics.detectors.services import NO_REASON
from svcmesh.diagnostics.headline import headline
from svcmesh.diagnostics.problems import Cause, Problem, Ref, Severity, Subject
from svcmesh.diagnostics.root_cause import arrange_problems, causal_chain
from svcmesh.lib.loop.steps import run_to_completion

DB, WEB = Ref(Subject.SERVICE, "db"), Ref(Subject.SERVICE, "web")
CUT_OFF = Problem(
    Severity.DEGRADED, Subject.AGENT, "n1", "is cut off from the servers", is_predicate=True
)


def arranged(problems: list[Problem]) -> list[Problem]:
    return run_to_completion(arrange_problems(problems))


def service(
    name: str, *blames: Ref, severity: Severity = Severity.OUTAGE, at: float = 1
) -> Problem:
    return Problem(
        severity, Subject.SERVICE, name, "its only instance is down", since_utc=at, blames=blames
    )


def node(name: str, *services: str, severity: Severity = Severity.DEGRADED) -> Problem:
    return Problem(
        severity, Subject.NODE, name, "does not answer", services=services, is_predicate=True
    )


def names(*problems: Problem) -> list[str]:
    return [f"{'  ' if one.under else ''}{one.name}" for one in arranged([*problems])]


def test_root_cause_with_effects_sorts_before_newer_problem() -> None:
    orders, pay = service("orders", DB, at=3), service("pay", DB, at=2)
    assert names(orders, service("mail", at=9), pay, service("DB")) == [
        "DB", "  orders", "  pay", "mail",
    ]  # fmt: skip


def test_root_cause_sorts_by_its_most_severe_effect() -> None:
    cause = service("db", severity=Severity.MAINTENANCE)
    assert names(node("n1"), cause, service("web", DB)) == ["db", "  web", "n1"]


def test_earliest_of_mutually_blaming_problems_is_the_cause() -> None:
    assert names(service("web", DB, at=2), service("db", WEB, at=1)) == ["db", "  web"]


def test_dependent_of_partly_failed_service_is_nested_under_the_failed_node() -> None:
    assert names(service("web", DB), node("n2", "db", "web")) == ["n2", "  web"]


def test_passing_service_blamed_by_several_others_is_reported() -> None:
    found = arranged([service("web", DB), service("pay", DB)])
    assert [one.name for one in found] == ["db", "pay", "web"]
    assert headline(found) == "db is blamed by 2 failing services, although its own checks pass"
    assert names(service("web", DB)) == ["web"]


@pytest.mark.parametrize(
    ("subject", "blamed"),
    [
        (Subject.ROUTING, DB),
        (Subject.ROUTING, Ref(Subject.DATACENTER, "dc2")),
        (Subject.STORE, Ref(Subject.AGENT, "s1")),
    ],
)
def test_only_services_can_blame_a_service_with_passing_checks(subject, blamed) -> None:
    problems = [replace(service(name, blamed), subject=subject) for name in ("a", "b")]
    assert names(*problems) == ["a", "b"]


@pytest.mark.parametrize(
    ("problems", "expected"),
    [
        ([], ""),
        ([service("db")], "db is down"),
        ([replace(service("db"), causes=(Cause("disk full"),))], "db is down: disk full"),
        ([replace(service("db"), causes=(Cause("x" * 101),))], "db is down"),
        ([replace(service("db"), causes=(Cause("-", has_reason=False),))], "db is down"),
        ([service("db"), service("orders", DB)], "db is down, taking down orders"),
        (
            [service("db"), *(service(f"s{number}", DB) for number in range(5))],
            "db is down, taking down 5 services",
        ),
        (
            [service("db", at=2), service("orders", DB), service("mail")],
            "db is down, taking down orders; mail is down too",
        ),
        (
            [service("db", at=9), *(service(f"s{number}") for number in range(5))],
            "db is down; 5 other services are down too",
        ),
        (
            [service("db", severity=Severity.WITHDRAWN)],
            "db is in maintenance, but is still looked up",
        ),
        (
            [
                *(replace(node(name, name[:2]), is_host_up=False) for name in ("db1", "old")),
                service("web", DB),
            ],
            "db1 does not answer, taking down web",
        ),
        (
            [
                service("db", at=2),
                service("web"),
                Problem(Severity.WARNING, Subject.ROUTING, "web", "", is_failover=True),
            ],
            "db is down; a failover answers for web",
        ),
        ([node("n2", "db")], "n2 does not answer"),
        (
            [node("n2", "db"), service("db", Ref(Subject.NODE, "n2"))],
            "n2 does not answer, taking down db",
        ),
        (
            [node("n2", "db"), service("db", Ref(Subject.NODE, "n2")), service("web", DB)],
            "n2 does not answer: db is down, taking down web",
        ),
        (
            [service("db"), Problem(Severity.OUTAGE, Subject.STORE, "", "", summary="No leader")],
            "No leader; db is down too",
        ),
        (
            [
                CUT_OFF,
                Problem(
                    Severity.OUTAGE, Subject.STORE, "", "fails", blames=(Ref(Subject.AGENT, "n1"),)
                ),
            ],
            "n1 is cut off from the servers",
        ),
        ([replace(CUT_OFF, text="lost its servers")], "n1 lost its servers"),
        ([replace(CUT_OFF, text="is_x is unset", is_predicate=False)], "n1: is_x is unset"),
        (
            [node("n1", severity=Severity.MAINTENANCE), service("db", Ref(Subject.NODE, "n1"))],
            "n1 does not answer, taking down db",
        ),
        (
            [Problem(Severity.WARNING, Subject.AGENT, "n1", "its clock is 5 s ahead")],
            "n1: its clock is 5 s ahead",
        ),
        (
            [
                node("n1", severity=Severity.MAINTENANCE),
                service("db", severity=Severity.MAINTENANCE),
            ],
            "All is well, with db and n1 in maintenance",
        ),
        (
            [Problem(Severity.MAINTENANCE, Subject.ROUTING, "web", "failover is in effect")],
            "All is well",
        ),
        ([Problem(Severity.OUTAGE, Subject.SERVICE, "two\nlines", "")], "two?lines is down"),
    ],
)
def test_headline_summarizes_problems(problems: list[Problem], expected: str) -> None:
    assert headline(arranged(problems)) == expected


def test_causal_chain_starts_with_the_root_cause() -> None:
    found = arranged([service("web", DB), service("db", Ref(Subject.NODE, "n2")), node("n2", "db")])
    assert [one.name for one in causal_chain(found, WEB)] == ["n2", "db", "web"]
    assert causal_chain(found, Ref(Subject.SERVICE, "mail")) == []


def test_headline_hides_unreadable_node() -> None:
    hidden = replace(CUT_OFF, name="")
    assert headline([hidden]) == "A node hidden by ACLs is cut off from the servers"


def test_services_with_equal_causes_are_adjacent_and_share_the_headline() -> None:
    def failing(name: str, text: str, at: float) -> Problem:
        return replace(service(name, at=at), causes=(Cause(text, has_reason=text != NO_REASON),))

    refused = "db.example.com:5432: refused after {} ms"
    found = arranged(
        [
            failing("cart", refused.format(3), 9),
            failing("mail", "disk full", 8),
            failing("pay", refused.format(5), 7),
        ]
    )
    assert [(one.name, one.repeats) for one in found] == [
        ("cart", False), ("pay", True), ("mail", False),
    ]  # fmt: skip
    assert headline(found) == f"cart and pay are down: {refused.format(3)}; mail is down too"
    silent = [failing(name, NO_REASON, 1) for name in ("cart", "pay")]
    assert [one.repeats for one in arranged(silent)] == [False, True]
    assert headline(arranged(silent)) == "cart and pay are down: their checks give no reason"


def test_services_are_grouped_by_the_address_that_they_cannot_reach() -> None:
    def failing(name: str, text: str, peer: str) -> Problem:
        return replace(service(name), causes=(Cause(text, peers=(peer,)),))

    found = arranged(
        [
            failing("a", "dial 10.0.0.9:5432: refused", "10.0.0.9:5432"),
            failing("b", "dial 10.0.0.8:6379: refused", "10.0.0.8:6379"),
            failing("c", "ECONNREFUSED 10.0.0.9:5432", "10.0.0.9:5432"),
        ]
    )
    assert [(one.name, one.repeats) for one in found] == [("a", False), ("c", True), ("b", False)]
    assert headline(found) == "a and c are down: their checks report 10.0.0.9:5432; b is down too"
