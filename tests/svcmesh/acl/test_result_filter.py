"""A token sees a catalog row only if it can read every name in the row."""

from types import SimpleNamespace

import pytest

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.denials import Denials, PermissiveAuthorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.routing.definition import parse_policy
from tests.svcmesh.api.acl_fakes import rules


def filter_for(text: str) -> ResultFilter:
    return ResultFilter(Authorizer(rules(text)))


def row(node: str, service: str, *, is_shown: bool = True) -> SimpleNamespace:
    """Return a row that serves as a service instance and as its check."""
    record = SimpleNamespace(name=service, service_name=service)
    return SimpleNamespace(node=SimpleNamespace(name=node, is_shown=is_shown), record=record)


def passes(predicate, item: object) -> bool:
    return predicate is None or predicate(item)


def change(kind: ChangeKind, service: str = "web", text: str = "") -> Change:
    return Change(1.0, kind, "n1", service=service, text=text)


ROWS = {
    "node": (lambda sees: passes(sees.nodes, row("n1", "").node), {"node"}),
    "instance": (lambda sees: passes(sees.instances, row("n1", "web")), {"node", "service"}),
    "check": (lambda sees: passes(sees.checks, row("n1", "web")), {"node", "service"}),
    "node check": (lambda sees: passes(sees.checks, row("n1", "")), {"node"}),
    "named item": (lambda sees: passes(sees.named(Resource.SERVICE, str), "web"), {"service"}),
    "mapping": (lambda sees: sees.by_service({"web": 1}) == {"web": 1}, {"service"}),
    "policy": (lambda sees: sees.policy(parse_policy("web", {})), {"service"}),
    "change": (lambda sees: sees.change(change(ChangeKind.REGISTERED)), {"node", "service"}),
    "policy change": (lambda sees: sees.change(change(ChangeKind.ROUTING)), {"service"}),
    "tally": (lambda sees: sees.change(change(ChangeKind.TALLY)), {"all nodes", "service"}),
    "node tally": (lambda sees: sees.change(change(ChangeKind.TALLY, "")), {"node"}),
}
"""A visibility test and the required permissions for each kind of row."""
NODE_RULES = {"node:r:other": set(), "node:r:n1": {"node"}, "node:r:*": {"node", "all nodes"}}
SERVICE_RULES = {"service:r:other": set(), "service:r:web": {"service"}, "service:r:*": {"service"}}


@pytest.mark.parametrize("kind", ROWS)
def test_row_is_visible_only_with_all_its_permissions_and_hiding_it_is_recorded(kind: str) -> None:
    is_visible, needed = ROWS[kind]
    for node_rule, of_node in NODE_RULES.items():
        for service_rule, of_service in SERVICE_RULES.items():
            sees, expected = (
                filter_for(f"{node_rule} {service_rule}"),
                needed <= of_node | of_service,
            )
            assert (is_visible(sees), sees.has_hidden) == (expected, not expected), (
                of_node,
                of_service,
            )


@pytest.mark.parametrize("kind", ROWS)
def test_row_is_visible_while_acls_are_not_enforced_and_the_permission_is_recorded(kind) -> None:
    denials = Denials(lambda: 1.0)
    assert ROWS[kind][0](
        ResultFilter(PermissiveAuthorizer(Authorizer(()), "a", denials, version=0))
    )
    assert denials.by_token()


@pytest.mark.parametrize(
    ("text", "rows", "changes"),
    [
        ("node:r:* service:r:*", [], []),
        ("query:r:q", ["q"], ["q"]),
        ("query:r:*", ["q"], ["q"]),
        ("acl:r", [], [""]),
        ("acl:w", ["q", ""], [""]),
    ],
)
def test_unnamed_prepared_query_is_visible_only_with_acl_permissions(text, rows, changes) -> None:
    sees, names = filter_for(text), ["q", ""]
    stored = [SimpleNamespace(name_key=name or None, record=row("", name).record) for name in names]
    assert [one.record.name for one in stored if passes(sees.queries, one)] == rows
    assert [name for name in names if sees.change(change(ChangeKind.QUERY, "", name))] == changes


@pytest.mark.parametrize("name", ["Web", "web"])
def test_routing_policy_is_visible_under_its_own_spelling_and_in_lowercase(name: str) -> None:
    assert filter_for(f"service:r:{name}").policy(parse_policy("Web", {}))


@pytest.mark.parametrize(
    ("text", "missing"),
    [
        ("node:r:*", (Resource.SERVICE, "web")),
        ("service:r:*", (Resource.NODE, "n2")),
        ("service:r:* node:r:gone", (Resource.NODE, "n2")),
        ("service:r:* node:r:n2", None),
        ("service:r:* node:r:*", None),
    ],
)
def test_missing_permission_is_reported_only_if_it_hides_every_instance(text, missing) -> None:
    rows = [row("n1", "web"), row("n2", "web"), row("gone", "web", is_shown=False)]
    expected = missing and RequiredAccess(missing[0], AccessLevel.READ, missing[1])
    assert filter_for(text).missing_for_all(rows) == expected
    assert filter_for(text).missing_for_all([]) is None
