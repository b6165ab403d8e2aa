"""Every kind of config entry is stored, read back and shown as its class declares."""

import msgspec
import pytest

from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.mesh.entries import entry_changes, entry_json, find_entry
from svcmesh.mesh.records import ConfigEntry
from svcmesh.mesh.table import MeshTable
from svcmesh.services.definitions.config_entries import (
    KINDS,
    UNSUPPORTED_KINDS,
    ServiceDefaults,
    ServiceIntentions,
    parse_entry,
)
from svcmesh.services.definitions.entry_definition import EntryAccess

MODES = {"Mode": "direct", "MutualTLSMode": "strict", "MeshGateway": {"Mode": "none"}}
EXAMPLES = {
    "service-defaults": (EntryAccess.SERVICE, {"Protocol": "http", **MODES}),
    "proxy-defaults": (EntryAccess.MESH, {"Config": {"protocol": "http"}, **MODES}),
    "service-intentions": (
        EntryAccess.INTENTIONS,
        {"Sources": [{"Name": "web", "Action": "allow", "Description": "why"}]},
    ),
}
"""For each kind, its ACL rule and an entry that sets every field, in stored order."""


def stored(kind: str):
    given = {"Kind": kind, "Name": "global", **EXAMPLES[kind][1], "Meta": {"a": "b"}}
    entry = parse_entry(JsonFields(given))
    return entry, MeshTable((1, 1), entry_changes(entry, MeshTable(), now_ns=1)[0])


@pytest.mark.parametrize("kind", KINDS)
def test_kind_is_declared_completely(kind: str) -> None:
    (access, example), declared = EXAMPLES[kind], KINDS[kind]
    assert access is declared.ACCESS
    assert kind not in UNSUPPORTED_KINDS
    assert set(declared.__struct_encode_fields__) == {"Name", "Meta", *example}
    assert set(declared.SELECTORS) == set(example)


@pytest.mark.parametrize("kind", KINDS)
def test_entry_that_the_api_returns_parses_to_the_same_entry(kind: str) -> None:
    entry, table = stored(kind)
    shown = msgspec.json.decode(msgspec.json.encode(entry_json(table, kind, "global")))
    assert parse_entry(JsonFields(shown)) == entry


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != ServiceIntentions.KIND])
def test_entry_is_stored_in_api_form_and_found_as_its_class(kind: str) -> None:
    entry, table = stored(kind)
    expected = {**EXAMPLES[kind][1], "Meta": {"a": "b"}}
    fields = table.entry(kind, "global").fields
    assert msgspec.msgpack.encode(fields) == msgspec.msgpack.encode(expected)
    assert find_entry(table, KINDS[kind], "GLOBAL") == entry


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"Protocol": "http", "Later": 1}, ServiceDefaults(name="db", protocol="http")),
        ({"Protocol": 5}, None),
    ],
)
def test_unknown_stored_fields_and_mistyped_entries_are_ignored(fields, expected) -> None:
    table = MeshTable((1, 1), [ConfigEntry("service-defaults", "db", fields)])
    assert find_entry(table, ServiceDefaults, "db") == expected
