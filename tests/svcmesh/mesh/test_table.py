"""Intention precedence and change tracking in the mesh table."""

import pytest

from svcmesh.mesh.records import CertificateAuthority, ConfigEntry, Intention, key_of
from svcmesh.mesh.table import MeshTable


def intention(source: str, destination: str, action: str) -> Intention:
    return Intention(f"{source}-{destination}", source, destination, action)


TABLE = MeshTable(
    (7, 0),
    [
        intention("*", "*", "deny"),
        intention("*", "db", "deny"),
        intention("web", "db", "allow"),
        intention("web", "*", "allow"),
    ],
)


@pytest.mark.parametrize(
    ("source", "destination", "by"),
    [
        ("web", "db", "web-db"),
        ("api", "db", "*-db"),
        ("web", "cache", "web-*"),
        ("api", "cache", "*-*"),
    ],
)
def test_exact_names_outrank_wildcards_with_the_destination_first(source, destination, by):
    decision = TABLE.decide(source, destination, default=True)
    assert decision.intention is not None
    assert decision.intention.id == by
    assert decision.is_allowed is (decision.intention.action == "allow")


@pytest.mark.parametrize("default", [True, False])
def test_default_applies_without_an_intention(default):
    decision = MeshTable().decide("web", "db", default=default)
    assert (decision.is_allowed, decision.intention) == (default, None)


def test_matching_intentions_are_listed_in_precedence_order():
    assert [one.id for one in TABLE.about(destination="db")] == ["web-db", "*-db", "web-*", "*-*"]
    assert [one.id for one in TABLE.about(source="api")] == ["*-db", "*-*"]


def test_changed_keys_are_reported_for_each_retained_revision():
    table = MeshTable((1, 10), [intention("a", "b", "deny")])
    entry = ConfigEntry("service-defaults", "web")
    table.change((2, 20), [entry], [])
    table.change((3, 30), [], [("intention", "a-b")])
    assert table.changed_since((1, 10)) == {key_of(entry), ("intention", "a-b")}
    assert table.changed_since((2, 20)) == {("intention", "a-b")}
    assert table.changed_since((3, 30)) == set()
    assert table.changed_since((2, 21)) is None
    assert table.decide("a", "b", default=True).intention is None


def test_ca_repr_omits_the_private_key():
    assert "secret" not in repr(CertificateAuthority("id", (), "secret"))


def test_intentions_match_service_names_in_any_case():
    table = MeshTable(records=[intention("Web", "orders", "deny")])
    assert not table.decide("wEB", "Orders", default=True).is_allowed
    assert table.about(destination="ORDERS") == table.about(source="web") == table.intentions()
    assert table.between("web", "Orders") == table.intentions()[0]


def test_denial_takes_precedence_over_another_spelling_until_it_is_deleted():
    allow, deny = intention("web", "Orders", "allow"), intention("web", "orders", "deny")
    table = MeshTable(records=[allow, deny])
    assert table.decide("web", "Orders", default=True).intention == deny
    assert table.about(destination="Orders") == [deny, allow]
    assert table.between("web", "Orders") == allow
    table.change((1, 1), [], [key_of(deny)])
    assert table.decide("web", "orders", default=False).intention == allow


def test_configuration_entry_applies_to_its_service_in_any_case():
    entry = ConfigEntry("service-defaults", "Orders")
    table = MeshTable(records=[entry])
    assert table.entry("service-defaults", "orders") == entry
    table.change((1, 1), [], [key_of(entry)])
    assert table.entry("service-defaults", "orders") is None
