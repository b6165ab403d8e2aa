"""The canonical encoding of record bodies, and the records that agents reject."""

from itertools import product

import msgpack
import pytest
from msgspec.structs import replace

from gossip import Coordinate
from svcmesh.catalog.records import (
    ELEMENTS_MAX,
    RECORD_BYTES_MAX,
    Body,
    CheckRecord,
    Kind,
    Locality,
    MeshServiceRecord,
    NamedPort,
    NodeRecord,
    QueryRecord,
    RoutingRecord,
    ServiceRecord,
    TaggedAddress,
    WeightedTarget,
)
from svcmesh.catalog.replica.bodies import (
    SHARED_BYTES_MAX,
    body_key,
    decode_body_untrusted,
    encode_body,
    replication_problem,
)

NODE = NodeRecord("n", "10.0.0.1", "dc1")
SERVICE = ServiceRecord("id", "web")
MESH_SERVICE = MeshServiceRecord("id", "web")
CHECK = CheckRecord("id", "check", "passing")
QUERY = QueryRecord(id="id", name="", claim=1, service="web")
POLICY = RoutingRecord(id="web", service="web", targets=(WeightedTarget("api", 1),))


def decode(like: Body, raw: bytes) -> Body | None:
    key = body_key(like)
    return decode_body_untrusted(key.kind, key.id, raw)


def fields(body: Body) -> list[object]:
    return msgpack.unpackb(encode_body(body))


@pytest.mark.parametrize(
    ("body", "length"),
    [
        (NODE, 8),
        (replace(NODE, locality=Locality("eu")), 9),
        (CHECK, 12),
        (replace(CHECK, deregister_after_s=60), 13),
        (SERVICE, 11),
        (replace(SERVICE, ports=(NamedPort("http", 80, True),)), 14),
        (replace(SERVICE, locality=Locality("eu")), 14),
        (replace(SERVICE, create_index=1), 19),
        (MESH_SERVICE, 15),
        (replace(MESH_SERVICE, socket_path="/web.sock"), 18),
        (replace(MESH_SERVICE, is_native=True, create_index=1), 19),
        (replace(QUERY, node_meta=(("a", "1"),), service_meta=()), 19),
        (POLICY, 9),
    ],
)
def test_record_has_the_shortest_layout_that_holds_it_and_round_trips(body, length):
    assert len(fields(body)) == length
    assert decode(body, encode_body(body)) == body


@pytest.mark.parametrize(
    ("body", "length"), [(NODE, 8), (SERVICE, 11), (CHECK, 10), (QUERY, 19), (POLICY, 9)]
)
def test_body_needs_all_fields_of_the_release_that_introduced_it(body, length):
    assert decode(body, msgpack.packb(fields(body)[:length])) == body
    assert decode(body, msgpack.packb(fields(body)[: length - 1])) is None


@pytest.mark.parametrize("value", [None, 7, "x" * 30, {}])
def test_body_that_is_not_an_array_decodes_to_none(value):
    for body in (NODE, SERVICE, CHECK, QUERY, POLICY):
        assert decode(body, msgpack.packb(value)) is None


@pytest.mark.parametrize(("body", "address"), [(NODE, "a"), (SERVICE, TaggedAddress("a", 1))])
def test_encoding_does_not_depend_on_the_order_of_map_keys(body, address):
    def encode(tagged, meta):
        maps = {"tagged_addresses": dict.fromkeys(tagged, address), "meta": dict.fromkeys(meta, "")}
        return encode_body(replace(body, **maps))

    for tagged, meta in product(["", "ab", "ba"], repeat=2):
        assert encode(tagged, meta) == encode(sorted(tagged), sorted(meta))
    assert list(decode(body, encode("ba", "ba")).meta) == ["a", "b"]


def test_maps_of_a_query_are_maps_on_the_wire_and_sorted_pairs_in_the_record():
    raw = encode_body(replace(QUERY, node_meta=(("b", "2"), ("a", "1"))))
    assert {"a": "1", "b": "2"} in msgpack.unpackb(raw)
    assert decode(QUERY, raw) == replace(QUERY, node_meta=(("a", "1"), ("b", "2")))


@pytest.mark.parametrize(
    ("body", "key"),
    [
        (NODE, ("rack", Kind.NODE, "")),
        (SERVICE, ("rack", Kind.SERVICE, "id")),
        (CHECK, ("rack", Kind.CHECK, "id")),
        (QUERY, ("", Kind.QUERY, "id")),
        (POLICY, ("", Kind.ROUTING, "web")),
    ],
)
def test_queries_and_routing_policies_belong_to_no_node(body, key):
    assert body_key(body, node="rack") == key


def test_record_may_have_exactly_the_maximum_size():
    overhead = len(encode_body(replace(CHECK, output="x" * 1000))) - 1000
    output = "x" * (RECORD_BYTES_MAX - overhead)
    assert replication_problem(replace(CHECK, output=output)) is None
    assert "bytes" in replication_problem(replace(CHECK, output=output + "x"))


@pytest.mark.parametrize(
    ("body", "is_valid"),
    [
        (replace(SERVICE, tags=("",) * ELEMENTS_MAX), True),
        (replace(SERVICE, tags=("",) * (ELEMENTS_MAX + 1)), False),
        (replace(SERVICE, name="\udcff"), False),
        (replace(NODE, id="uuid", coordinate=Coordinate((0.0,) * 8, 1.0, 0.0, 0.1)), True),
        (replace(NODE, coordinate=Coordinate((1e300,) * 8, 1.0, 0.0, 0.1)), False),
    ],
    ids=["most tags", "too many tags", "invalid UTF-8", "coordinate", "coordinate out of range"],
)
def test_replication_problem_reports_a_record_that_peers_could_not_decode(body, is_valid):
    assert (replication_problem(body) is None) is is_valid


@pytest.mark.parametrize(("body", "field"), [(SERVICE, "address"), (CHECK, "output")])
@pytest.mark.parametrize("length", [20, SHARED_BYTES_MAX])
def test_only_the_text_of_small_records_is_cached_and_shared(body, field, length):
    raw = encode_body(replace(body, **{field: "x" * length}))
    one, other = (getattr(decode(body, raw), field) for _ in range(2))
    assert (one is other) is (length < SHARED_BYTES_MAX)
