"""Compare `docs/reference/service-definitions.md` with the fields that the parsers read."""

import json
import re
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.services.definitions.check_parsing import parse_check_definition
from svcmesh.services.definitions.services import parse_service_definition

PAGE = (Path(__file__).parents[2] / "docs/reference/service-definitions.md").read_text()
SERVICE_PART, CHECK_PART, UNUSED_PART = re.split(r"\n## .*\n", PAGE)[1:]

parse_service = partial(parse_service_definition, where="service", strict=True)
parse_check = partial(parse_check_definition, where="check", strict=True)

# The parser reads the fields of a nested object only if the definition contains that object.
SERVICE: dict[str, Any] = {
    "name": "web",
    "kind": "connect-proxy",
    "ports": [{"name": "http", "port": 80}],
    "weights": {},
    "tagged_addresses": {"TAG": {}},
    "locality": {},
    "connect": {},
    "proxy": {
        "destination_service_name": "db",
        "mesh_gateway": {},
        "upstreams": [{"destination_name": "db", "local_bind_port": 1, "mesh_gateway": {}}],
        "expose": {"paths": [{}]},
    },
    "checks": [{"ttl": "1m"}],
}
CHECKS = [
    {"name": "alive", "interval": "5s", kind: "127.0.0.1:1"}
    for kind in ("http", "tcp", "grpc", "h2ping")
]

TYPES = {
    "string": "string",
    "strings": "array of strings",
    "strings_map": "object of strings",
    "string_lists_map": "object of arrays of strings",
    "integer": "int",
    "integers": "array of ints",
    "boolean": "bool",
    "duration_s": "duration",
    "mapping": "object",
    "nested": "object",
    "nested_list": "array of objects",
    "nested_map": "object of objects",
}
"""The type on the page, by the method of `JsonFields` that reads it."""


class Row(NamedTuple):
    path: str
    api_name: str
    type: str
    default: str


def rows(part: str) -> list[Row]:
    found = re.findall(r"^\| `([\w.]+)` \| `(\w+)` \| (.+?) \| (.+?) \| ", part, re.MULTILINE)
    return [Row(*cells) for cells in found]


def plain(path: str) -> str:
    return path.lower().replace("_", "")


class Reads(NamedTuple):
    types: dict[str, str]
    """The type of each field that has an effect, by path. Empty if it is read without a type."""
    unused: set[str]
    """The paths of the fields that are ignored or must be empty."""
    parents: set[str]
    """The paths of the fields that are read as nested objects."""


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> Reads:
    """Record every field that a parser asks `JsonFields` for."""
    found, prefixes = Reads({}, set(), set()), dict[JsonFields, str]()

    def before(method: str, record: Callable[..., None]) -> None:
        original = getattr(JsonFields, method)

        def wrapper(*args: object, **options: object) -> object:
            record(*args, **options)
            return original(*args, **options)

        monkeypatch.setattr(JsonFields, method, wrapper)

    def created(fields: JsonFields, *_: object, at: str = "") -> None:
        prefixes[fields] = f"{at}." if at else ""

    def read(method: str, fields: JsonFields, key: str, **_: object) -> None:
        path = prefixes[fields] + key
        # Readers call each other, and the outermost one gives the type.
        found.types[path] = found.types.get(path) or TYPES.get(method, "")
        if method.startswith("nested"):
            found.parents.add(path)

    def skipped(fields: JsonFields, *keys: str) -> None:
        found.unused.update(prefixes[fields] + key for key in keys)

    def rejected(fields: JsonFields, features: dict[str, tuple[str, ...]]) -> None:
        skipped(fields, *(key for keys in features.values() for key in keys))

    before("__init__", created)
    before("first_nonempty", skipped)
    before("reject_unsupported", rejected)
    for method in (*TYPES, "raw", "has", "is_given"):
        before(method, partial(read, method))
    return found


def compare(types: dict[str, str], unused: set[str], part: str) -> None:
    documented = {plain(row.path): row for row in rows(part)}
    assert set(documented) == set(map(plain, types))
    for path, type_ in types.items():
        row = documented[plain(path)]
        assert row.api_name == path.rpartition(".")[2]
        assert type_ in ("", row.type), path
    assert {path for path in unused - set(types) if f"`{path}`" not in UNUSED_PART} == set()


def test_page_lists_every_service_field_with_its_type(reads: Reads) -> None:
    parse_service(SERVICE)
    for parent in reads.parents:
        assert any(path.startswith(f"{parent}.") for path in reads.types), "add it to SERVICE"
    types = {path: type_ for path, type_ in reads.types.items() if not path.startswith("Checks.")}
    compare(types, {path for path in reads.unused if not path.startswith("Checks.")}, SERVICE_PART)


def test_page_lists_every_check_field_with_its_type(reads: Reads) -> None:
    parse_service(SERVICE)
    types = {path[7:]: type_ for path, type_ in reads.types.items() if path.startswith("Checks.")}
    reads.types.clear()
    reads.unused.clear()
    parse_check(CHECKS[0])
    compare(types | reads.types, reads.unused, CHECK_PART)


def with_field(definition: dict[str, Any], path: str, value: object) -> dict[str, Any]:
    """Return a copy of `definition` with a field set. In an array, it is the first element's."""
    inner = changed = deepcopy(definition)
    *parents, key = path.split(".")
    for parent in parents:
        inner = inner[parent][0] if isinstance(inner[parent], list) else inner[parent]
    inner[key] = value
    return changed


def test_writing_a_documented_default_changes_nothing() -> None:
    cases = [
        (SERVICE_PART, parse_service, SERVICE),
        *((CHECK_PART, parse_check, check) for check in CHECKS),
    ]
    for part, parse, definition in cases:
        for row in rows(part):
            if row.default.startswith("`") and row.path not in definition:
                changed = with_field(definition, row.path, json.loads(row.default.strip("`")))
                assert parse(changed) == parse(definition), row.path
