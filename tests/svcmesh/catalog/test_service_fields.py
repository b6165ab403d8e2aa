"""Every field of a service record survives replication, persistence and snapshots.

A new field fails these tests until it has a row in `EXAMPLES`.
"""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from unittest.mock import patch

import msgpack
import msgspec
import orjson
import pytest
from msgspec.structs import asdict, replace

from svcmesh.catalog.records import (
    PROXY_KIND,
    Locality,
    MeshServiceRecord,
    NamedPort,
    NodeId,
    ServiceRecord,
    TaggedAddress,
)
from svcmesh.catalog.replica import bodies
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.external import journal_format
from svcmesh.services.definitions.services import (
    ServiceDefinition,
    definition_to_json,
    parse_service_definition,
)
from svcmesh.store.forwarding import external_records
from tests.svcmesh.store.forwarding.saved_records import new_catalog

ROOT = Path(__file__).parents[3]
RELEASE_2_0_0 = "a49293507"

PLAIN = ServiceRecord("web-1", "web")
NATIVE = MeshServiceRecord("web-1", "web", stands_for="web", is_native=True)
PROXY = MeshServiceRecord(
    "web-1",
    "web",
    port=21000,
    kind=PROXY_KIND,
    stands_for="db",
    proxy='{"DestinationServiceName":"db","MeshGateway":{},"Expose":{}}',
)
EXAMPLES: dict[str, ServiceRecord] = {
    "id": replace(PLAIN, id="web-2"),
    "name": PLAIN,
    "tags": replace(PLAIN, tags=("b", "a")),
    "port": replace(PLAIN, port=80),
    "address": replace(PLAIN, address="10.0.0.1"),
    "tagged_addresses": replace(PLAIN, tagged_addresses={"wan": TaggedAddress("192.0.2.1", 81)}),
    "meta": replace(PLAIN, meta={"b": "1", "a": "2"}),
    "weight_passing": replace(PLAIN, weight_passing=5),
    "weight_warning": replace(PLAIN, weight_warning=3),
    "enable_tag_override": replace(PLAIN, enable_tag_override=True),
    "given_empty": replace(PLAIN, given_empty=("meta",)),
    "kind": PROXY,
    "stands_for": NATIVE,
    "proxy": PROXY,
    "is_native": NATIVE,
    "ports": replace(PLAIN, port=80, ports=(NamedPort("http", 80, True),)),
    "socket_path": replace(PLAIN, socket_path="/run/web.sock"),
    "locality": replace(PLAIN, locality=Locality("eu", "eu-1")),
    "create_index": replace(PLAIN, create_index=7),
    "provisional_index": replace(PLAIN, provisional_index=7),
}
"""For each field, in wire order, a valid service in which it is set."""
FIELDS_OF_2_0 = 20
NOT_IN_DEFINITIONS = ("given_empty", "create_index", "provisional_index")
"""Only `/v1/catalog/register` sets the first, and an agent adds the others when it publishes."""


def with_mesh(record: ServiceRecord) -> ServiceRecord:
    if isinstance(record, MeshServiceRecord):
        return record
    return MeshServiceRecord(**asdict(record), stands_for=record.name, is_native=True)


RECORDS = EXAMPLES | {f"{name}-in-mesh": with_mesh(one) for name, one in EXAMPLES.items()}
every_record = pytest.mark.parametrize("record", RECORDS.values(), ids=RECORDS)


def decode(raw: bytes, codec: ModuleType = bodies):
    return codec.decode_body_untrusted("s", msgpack.unpackb(raw)[0], raw)


def values(record: object) -> dict[str, object]:
    """Return a record's fields in a form that does not depend on its release or class."""
    no_mesh = {"kind": "", "stands_for": "", "proxy": "", "is_native": False}
    return no_mesh | msgspec.to_builtins(asdict(record))


def load_codec(source_of: Callable[[str], str]) -> ModuleType:
    """Return a private copy of `bodies.py`, with the `records.py` that `source_of` returns."""
    with patch.dict(sys.modules):
        for name in "svcmesh.catalog.records", "svcmesh.catalog.replica.bodies":
            module = sys.modules[name] = ModuleType(name)
            exec(source_of(f"{name.replace('.', '/')}.py"), vars(module))
    return module


@pytest.fixture(scope="module")
def earlier() -> ModuleType:
    """The encoder and decoder of release 2.0.0."""

    def source_of(path: str) -> str:
        command = ["git", "-C", str(ROOT), "show", f"{RELEASE_2_0_0}:{path}"]
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode:
            pytest.skip(f"commit {RELEASE_2_0_0} is not in this clone")
        return done.stdout

    return load_codec(source_of)


@pytest.fixture(scope="module")
def later() -> ModuleType:
    """The encoder and decoder of a release that appends two fields and changes nothing else."""
    end = "\n\n\nclass ServiceRecord("
    added = f"\n    first: str = ''\n    second: int = 7{end}"
    return load_codec(lambda path: (ROOT / path).read_text().replace(end, added))


def test_every_field_has_an_example_and_keeps_its_position() -> None:
    assert tuple(EXAMPLES) == MeshServiceRecord.__struct_fields__
    last = list(EXAMPLES)[FIELDS_OF_2_0 - 1]
    assert last == "provisional_index", "append to OptionalServiceFields"
    unset = MeshServiceRecord("", "")
    assert [n for n, one in EXAMPLES.items() if getattr(one, n) == getattr(unset, n)] == []


@every_record
def test_field_is_replicated(record: ServiceRecord) -> None:
    assert decode(bodies.encode_body(record)) == record


@every_record
def test_field_of_an_external_service_is_persisted(record: ServiceRecord) -> None:
    key, origin = bodies.body_key(record, node="db"), Origin(NodeId("n"), 1)
    entry = Entry(key, 1, bodies.encode_body(record), record, 1)
    saved = journal_format.Transaction()
    saved.add(origin, [entry])
    loaded = journal_format.replay_untrusted(saved.pack(after=0)).content
    assert list(loaded.take_entries()) == [(origin, [entry])]


@every_record
async def test_field_is_restored_from_a_snapshot(record: ServiceRecord) -> None:
    saved = {bodies.body_key(record, node="db"): record}
    catalog = new_catalog()
    await external_records.replace_all(catalog, saved)
    head = await external_records.header(catalog)
    assert external_records.unpack_untrusted(head[external_records.HEAD_KEY]) == saved


@pytest.mark.parametrize("name", [n for n in RECORDS if not n.startswith(NOT_IN_DEFINITIONS)])
def test_field_of_a_local_service_is_persisted(name: str) -> None:
    saved = orjson.dumps(definition_to_json(ServiceDefinition(RECORDS[name])))
    loaded = parse_service_definition(orjson.loads(saved), where="saved", strict=False)
    assert loaded.record == RECORDS[name]


@every_record
def test_release_2_0_reads_the_fields_that_it_knows(record: ServiceRecord, earlier) -> None:
    known = list(EXAMPLES)[:FIELDS_OF_2_0]
    read = decode(bodies.encode_body(record), earlier)
    assert values(read) == {name: values(record)[name] for name in known}


@pytest.mark.parametrize("suffix", ["", "-in-mesh"])
@pytest.mark.parametrize("name", list(EXAMPLES)[:FIELDS_OF_2_0])
def test_release_2_0_writes_the_same_bytes(name: str, suffix: str, earlier) -> None:
    raw = bodies.encode_body(RECORDS[name + suffix])
    assert earlier.encode_body(decode(raw, earlier)) == raw


@every_record
def test_unset_field_of_a_later_release_changes_no_bytes(record: ServiceRecord, later) -> None:
    raw = bodies.encode_body(record)
    assert later.encode_body(decode(raw, later)) == raw


@every_record
@pytest.mark.parametrize("added", [{"first": "x"}, {"second": 0}], ids=["first", "second"])
def test_field_of_a_later_release_is_replicated_and_ignored_here(record, added, later) -> None:
    extended = replace(decode(bodies.encode_body(record), later), **added)
    raw = later.encode_body(extended)
    assert decode(raw, later) == extended
    assert decode(raw) == record


@every_record
def test_release_2_0_ignores_a_field_of_a_later_release(record, earlier, later) -> None:
    raw = bodies.encode_body(record)
    extended = later.encode_body(replace(decode(raw, later), first="x"))
    assert values(decode(extended, earlier)) == values(decode(raw, earlier))
