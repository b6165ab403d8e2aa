"""Encoding of record bodies and messages: round trips, compatibility and malformed input."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import asdict, astuple, replace

from gossip import Coordinate
from svcmesh.catalog.records import (
    Body,
    CheckRecord,
    Kind,
    Locality,
    MeshServiceRecord,
    NodeId,
    NodeRecord,
    QueryRecord,
    ServiceRecord,
    TaggedAddress,
)
from svcmesh.catalog.replica.bodies import body_key, decode_body_untrusted, encode_body
from svcmesh.catalog.replica.codec import encode_envelope
from svcmesh.catalog.replica.digest import BUCKETS
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.fields import EPOCH_MAX, NUMBER_MAX
from svcmesh.catalog.replica.messages import (
    FROM_THE_START,
    Ack,
    Buckets,
    CatalogMessage,
    Compare,
    Contested,
    Detour,
    Envelope,
    ExternalPage,
    Page,
    Pages,
    Relay,
    Same,
    Summaries,
    Summary,
    SyncPhase,
    Want,
    WantExternal,
    Wants,
)
from svcmesh.catalog.replica.sending.broadcast import RELAYED_BYTES_MAX
from svcmesh.errors import DecodeError
from tests.support.strategies import values
from tests.svcmesh.catalog.replica.replicas import decode_envelope_untrusted

BYTES_MAX = 1 << 20

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=12)
maps = st.dictionaries(texts, texts, max_size=3)
ports = st.integers(0, 65535)
numbers = st.integers(0, NUMBER_MAX)
hashes = st.integers(0, 2**64 - 1)
node_ids = st.one_of(
    st.uuids().map(lambda value: NodeId(str(value))),
    st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=16).map(NodeId),
)
origins = st.builds(Origin, node_ids, st.integers(0, EPOCH_MAX))
places = st.floats(-60, 60)
heights = st.floats(0, 60)
coordinates = st.builds(
    Coordinate,
    st.lists(places, min_size=8, max_size=8).map(tuple),
    heights,
    places,
    heights,
)
nodes = values(
    NodeRecord,
    name=texts,
    address=texts,
    datacenter=texts,
    tagged_addresses=maps,
    meta=maps,
    id=texts,
    coordinate=st.one_of(st.none(), coordinates),
)
services = values(
    ServiceRecord,
    id=texts,
    name=texts,
    tags=st.lists(texts, max_size=3).map(tuple),
    port=ports,
    address=texts,
    tagged_addresses=st.dictionaries(texts, st.builds(TaggedAddress, texts, ports), max_size=2),
    meta=maps,
    weight_passing=ports,
    weight_warning=ports,
    enable_tag_override=st.booleans(),
)
checks = values(
    CheckRecord,
    id=texts,
    name=texts,
    status=texts,
    output=texts,
    notes=texts,
    service_id=texts,
    service_name=texts,
    service_tags=st.lists(texts, max_size=3).map(tuple),
    type=texts,
    definition=texts,
)
given_texts = st.one_of(st.none(), st.lists(texts, max_size=3).map(tuple))
given_pairs = st.one_of(st.none(), maps.map(lambda given: tuple(sorted(given.items()))))
queries = values(
    QueryRecord,
    id=texts,
    name=texts,
    claim=st.integers(0, 2**63 - 1),
    service=texts,
    session=texts,
    token=texts,
    template_type=texts,
    template_regexp=texts,
    removes_empty_tags=st.booleans(),
    nearest_n=st.integers(0, 2**63 - 1),
    datacenters=given_texts,
    are_targets=st.booleans(),
    only_passing=st.booleans(),
    ignored_checks=given_texts,
    near=texts,
    tags=given_texts,
    node_meta=given_pairs,
    service_meta=given_pairs,
    dns_ttl=texts,
)
bodies = st.one_of(nodes, services, checks, queries)


@st.composite
def pages(draw: st.DrawFn, *, is_external: bool) -> Page:
    seqs = sorted(draw(st.sets(st.integers(1, 2**40), max_size=3)))
    entries: list[Entry] = []
    for seq in seqs:
        body = draw(bodies)
        key = body_key(body, node=draw(texts) if is_external else "")
        clock = draw(numbers) if is_external else 0
        if draw(st.booleans()):
            entries.append(Entry(key, seq, encode_body(body), body, clock))
        else:
            entries.append(Entry(key, seq, None, None, clock))
    after = draw(st.integers(0, seqs[0] - 1)) if seqs else 0
    return Page(
        is_external=is_external,
        origin=draw(origins),
        base=draw(numbers),
        floor=draw(numbers),
        after=after,
        through=(seqs[-1] if seqs else 0) + draw(st.integers(0, 5)),
        is_full=draw(st.booleans()),
        entries=tuple(entries),
    )


any_page = st.one_of(pages(is_external=False), pages(is_external=True))
messages: st.SearchStrategy[CatalogMessage] = st.one_of(
    st.builds(Compare, hashes, st.lists(hashes, min_size=1, max_size=3).map(tuple)),
    st.just(Same()),
    st.builds(Buckets, st.lists(hashes, min_size=BUCKETS, max_size=BUCKETS).map(tuple)),
    st.builds(
        Summaries,
        st.lists(st.integers(0, BUCKETS - 1), unique=True, max_size=3).map(tuple),
        st.lists(
            st.builds(Summary, st.booleans(), origins, numbers, numbers, hashes, hashes), max_size=3
        ).map(tuple),
        st.booleans(),
    ),
    st.builds(
        Wants,
        st.lists(
            st.builds(Want, st.booleans(), origins, numbers, st.one_of(st.none(), numbers)),
            max_size=3,
        ).map(tuple),
    ),
    st.builds(Pages, st.lists(any_page, max_size=2).map(tuple), st.booleans(), st.booleans()),
    st.builds(WantExternal, st.one_of(st.none(), origins), numbers),
    st.builds(
        ExternalPage,
        st.lists(pages(is_external=True), max_size=2).map(tuple),
        st.one_of(st.none(), origins),
        numbers,
    ),
    st.builds(Contested, st.sampled_from(["name", "id"]), texts),
    st.builds(
        Relay, numbers, numbers, st.none() | st.integers(0, 21), st.tuples(any_page, any_page)
    ),
    st.builds(Ack, numbers, numbers, hashes),
    st.builds(Detour, texts, st.tuples(any_page)),
)
envelopes = st.builds(Envelope, texts, node_ids, numbers, messages)


@given(bodies)
def test_bodies_round_trip(body: Body) -> None:
    key = body_key(body)
    assert decode_body_untrusted(key.kind, key.id, encode_body(body)) == body


@given(bodies, st.lists(st.one_of(st.none(), st.integers(0, 9), texts), max_size=3))
def test_unknown_trailing_body_fields_are_ignored(body: Body, added: list[object]) -> None:
    # Only a record that uses the newest fields is encoded with all of them.
    if isinstance(body, ServiceRecord):
        body = MeshServiceRecord(**asdict(body) | {"is_native": True})
    if isinstance(body, ServiceRecord | NodeRecord):
        body = replace(body, locality=Locality("eu"))
    key, fields = body_key(body), msgpack.unpackb(encode_body(body))
    raw = msgpack.packb([*fields, *astuple(body)[len(fields) :], *added])
    assert decode_body_untrusted(key.kind, key.id, raw) == body


def test_records_without_newer_fields_keep_their_original_length() -> None:
    records = NodeRecord("n", "a", "dc"), ServiceRecord("s", "s"), MeshServiceRecord("s", "s")
    assert [len(msgpack.unpackb(encode_body(record))) for record in records] == [8, 11, 15]


@given(st.sampled_from([*Kind, "future"]), texts, st.binary(max_size=60))
def test_arbitrary_bytes_decode_to_a_body_or_none(kind: str, id: str, raw: bytes) -> None:
    body = decode_body_untrusted(kind, id, raw)
    assert body is None or body_key(body).kind == kind


def test_query_with_mixed_map_key_types_decodes_to_none() -> None:
    query = QueryRecord(id="a", name="", claim=1, service="web", node_meta=(("k", "v"),))
    fields = [
        {"k": "v", b"k": "v"} if value == {"k": "v"} else value
        for value in msgpack.unpackb(encode_body(query))
    ]
    assert decode_body_untrusted(Kind.QUERY, "a", msgpack.packb(fields)) is None


def test_body_with_mismatched_id_decodes_to_none() -> None:
    raw = encode_body(ServiceRecord(id="a", name="web"))
    assert decode_body_untrusted(Kind.SERVICE, "b", raw) is None


@given(envelopes)
def test_messages_round_trip(envelope: Envelope) -> None:
    payload = encode_envelope(envelope)
    assert payload[0] == 0x80
    assert decode_envelope_untrusted(payload, bytes_max=BYTES_MAX) == envelope


@given(envelopes)
def test_unknown_trailing_message_fields_are_ignored(envelope: Envelope) -> None:
    fields = msgpack.unpackb(encode_envelope(envelope)[1:])
    payload = b"\x80" + msgpack.packb([*fields, "new", [1, 2]])
    assert decode_envelope_untrusted(payload, bytes_max=BYTES_MAX) == envelope


@given(envelopes, st.integers(0, 400), st.binary(max_size=6), st.integers(0, 6))
def test_damaged_messages_raise_only_decode_error(
    envelope: Envelope, at: int, inserted: bytes, removed: int
) -> None:
    payload = encode_envelope(envelope)
    at = min(at, len(payload))
    damaged = payload[:at] + inserted + payload[at + removed :]
    try:
        decode_envelope_untrusted(damaged, bytes_max=BYTES_MAX)
    except DecodeError:
        # Any other exception fails the test.
        return


UUIDS = Origin(NodeId("0f4a0e0e-1111-4222-8333-444455556666"), 5)
TEXTS = Origin(NodeId("web-1"), EPOCH_MAX)
OWN_PAGE = Page(
    False, UUIDS, 1, 2, 6, 8, True, (Entry(RecordKey("", "future", "a"), 7, b"\x01", None),)
)
EXTERNAL_PAGE = Page(
    True, TEXTS, 0, 0, 8, 9, False,
    (Entry(RecordKey("rack", Kind.SERVICE, "b"), 9, None, None, 2**40),),
)  # fmt: skip

RECORDED: list[tuple[CatalogMessage, str]] = [
    (
        Compare(2**64 - 1, (1, 2**63), SyncPhase.STARTING),
        "01cfffffffffffffffffc4100000000000000001800000000000000001",
    ),
    (Compare(3), "0103c000"),
    (Same(SyncPhase.MEETING), "0202"),
    (
        Buckets(tuple(range(BUCKETS))),
        "03c50400" + "".join(f"{n:016x}" for n in range(BUCKETS)) + "00",
    ),
    (
        Summaries((3, 127), (Summary(True, TEXTS, 4, 5, 2**64 - 1, 0),), True),
        "04c402037f9197c3a57765622d31cf10000000000000000405cfffffffffffffffff00c3",
    ),
    (
        Wants((Want(False, UUIDS, 3, None), Want(True, TEXTS, 3, FROM_THE_START))),
        "059295c2c4100f4a0e0e1111422283334444555566660503c095c3a57765622d31cf10000000"
        "0000000003cf7fffffffffffffff",
    ),
    (
        Pages((OWN_PAGE, EXTERNAL_PAGE), False, True),
        "069299c2c4100f4a0e0e1111422283334444555566660501020608c39194a6667574757265a1"
        "6107c4010199c3a57765622d31cf100000000000000000000809c29196a173a16209c0a47261"
        "636bcf0000010000000000c2c3",
    ),
    (WantExternal(None, 0), "07c000"),
    (WantExternal(TEXTS, 7), "0792a57765622d31cf100000000000000007"),
    (
        ExternalPage((EXTERNAL_PAGE,), UUIDS, 1),
        "089199c3a57765622d31cf100000000000000000000809c29196a173a16209c0a47261636bcf"
        "000001000000000092c4100f4a0e0e1111422283334444555566660501",
    ),
    (Contested("name", "x"), "09a46e616d65a178"),
]
"""The bytes that earlier releases sent after `ENVELOPE`."""

ENVELOPE = "a16ec4100f4a0e0e111142228333444455556666cf0000018bcfe56800"


@pytest.mark.parametrize(("message", "recorded"), RECORDED)
def test_encoding_matches_earlier_releases(message: CatalogMessage, recorded: str) -> None:
    envelope = Envelope("n", UUIDS.node_id, 1_700_000_000_000, message)
    payload = encode_envelope(envelope)
    # Earlier releases ignore the fields that were appended since.
    appended = {Compare: "90c0", Same: "90c0", Buckets: "c200", Wants: "00", Pages: "c2"}
    assert payload[3:].hex() == ENVELOPE + recorded + appended.get(type(message), "")
    assert decode_envelope_untrusted(payload, bytes_max=BYTES_MAX) == envelope


def test_unknown_sync_phase_decodes_as_ready() -> None:
    payload = b"\x80" + msgpack.packb([1, "n", "id", 0, 2, 99])
    assert decode_envelope_untrusted(payload, bytes_max=BYTES_MAX).message == Same()


def test_buckets_of_an_earlier_release_decode_without_a_peer_count() -> None:
    [(message, recorded)] = [row for row in RECORDED if isinstance(row[0], Buckets)]
    payload = bytes.fromhex(f"809801{ENVELOPE}{recorded}c2")
    decoded = decode_envelope_untrusted(payload, bytes_max=BYTES_MAX).message
    assert (decoded, decoded.peer_count) == (message, 0)


def test_compare_without_a_phase_is_accepted() -> None:
    payload = b"\x80" + msgpack.packb([1, "n", "id", 0, 1, 7, b"\x00" * 8])
    assert decode_envelope_untrusted(payload, bytes_max=BYTES_MAX).message == Compare(7, (0,))


@given(hashes)
def test_compare_without_ignored_fingerprints_round_trips(fingerprint: int) -> None:
    envelope = Envelope("n", NodeId("id"), 0, Compare(fingerprint))
    assert decode_envelope_untrusted(encode_envelope(envelope), bytes_max=BYTES_MAX) == envelope


def test_compare_and_same_messages_are_small() -> None:
    sender = ("a-node-of-usual-length", NodeId("0f4a0e0e-1111-4222-8333-444455556666"))
    for message in (Compare(2**64 - 1), Same(fingerprint=2**64 - 1)):
        envelope = Envelope(*sender, 1_700_000_000_000, message)
        assert len(encode_envelope(envelope)) <= 72


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"", "catalog-not-ours"),
        (b"\x7f\x90", "catalog-not-ours"),
        (b"\x80", "catalog-malformed"),
        (b"\x80\x90", "catalog-malformed"),
        (b"\x80\xc1", "catalog-malformed"),
        (b"\x80" + msgpack.packb([2, "n", "id", 0, 2]), "catalog-version"),
        (b"\x80" + msgpack.packb([1, "n", "id", 0, 99]), "catalog-unknown-message"),
        (b"\x80" + msgpack.packb([1, "n", "", 0, 2]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "n", "x" * 65, 0, 2]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "x" * 1025, "id", 0, 2]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "n", "id", -1, 2]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "n", "id", 2**63, 2]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "n", "id", True, 2]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "n", "id", 0, 1, -1]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "n", "id", 0, 3, b"\x00" * 7]), "catalog-malformed"),
        (b"\x80" + msgpack.packb([1, "n", "id", 0, 2]) + b"\x00", "catalog-malformed"),
        (b"\x80" + b"\x90" * BYTES_MAX, "catalog-too-large"),
    ],
)
def test_invalid_payload_is_rejected_with_a_reason(payload: bytes, reason: str) -> None:
    with pytest.raises(DecodeError) as caught:
        decode_envelope_untrusted(payload, bytes_max=BYTES_MAX)
    assert caught.value.reason == reason


def test_page_with_out_of_range_sequence_is_rejected() -> None:
    origin = Origin(NodeId("id"), 1)
    entry = Entry(RecordKey("", Kind.SERVICE, "x"), 9, None, None)
    page = Page(False, origin, 0, 0, 0, 8, False, (entry,))
    payload = encode_envelope(Envelope("n", NodeId("id"), 0, Pages((page,), False, False)))
    with pytest.raises(DecodeError):
        decode_envelope_untrusted(payload, bytes_max=BYTES_MAX)


def test_string_instead_of_body_bytes_is_rejected() -> None:
    page = [False, "id", 1, 0, 0, 0, 1, False, [["s", "x", 1, "AAAA"]]]
    payload = b"\x80" + msgpack.packb([1, "n", "id", 0, 6, [page], False, False])
    with pytest.raises(DecodeError):
        decode_envelope_untrusted(payload, bytes_max=BYTES_MAX)


def round_trips(message: CatalogMessage) -> bool:
    """Return whether a receiver decodes `message`, or False if it rejects it."""
    envelope = Envelope("n", NodeId("id"), 0, message)
    payload = encode_envelope(envelope)
    try:
        decoded = decode_envelope_untrusted(payload, bytes_max=len(payload))
    except DecodeError:
        return False
    assert decoded == envelope
    return True


def page_of(after: int, through: int, *seqs: int) -> Page:
    entries = (Entry(RecordKey("", Kind.SERVICE, str(seq)), seq, None, None) for seq in seqs)
    return Page(False, UUIDS, 0, 0, after, through, False, tuple(entries))


@pytest.mark.parametrize(
    ("page", "is_valid"),
    [
        (page_of(3, 3), True),
        (page_of(4, 3), False),
        (page_of(3, 6, 4), True),
        (page_of(3, 6, 4, 5, 6), True),
        (page_of(3, 6, 3, 5), False),
        (page_of(3, 6, 5, 3), False),
        (page_of(3, 6, 7, 5), False),
    ],
)
def test_all_entries_must_be_within_the_range_of_their_page(page: Page, is_valid: bool) -> None:
    assert round_trips(Pages((page,), is_answer=False)) is is_valid


def test_transfer_of_external_records_may_have_only_external_pages() -> None:
    assert round_trips(ExternalPage((EXTERNAL_PAGE, EXTERNAL_PAGE), None, 0))
    assert not round_trips(ExternalPage((EXTERNAL_PAGE, OWN_PAGE), None, 0))


def test_summaries_may_not_request_a_bucket_twice() -> None:
    assert round_trips(Summaries((1, 2), (), is_answer=False))
    assert not round_trips(Summaries((1, 2, 1), (), is_answer=False))


@pytest.mark.parametrize("header", [Relay(1, 0, None, ()), Detour("to", ())], ids=type)
def test_relayed_pages_together_may_be_as_large_as_the_largest_relayed_record(header) -> None:
    def with_record_of(size_bytes: int) -> Page:
        empty = replace(OWN_PAGE.entries[0], raw=b"")
        return replace(
            OWN_PAGE, entries=(replace(empty, raw=bytes(size_bytes - empty.size_bytes)),)
        )

    largest, too_large = with_record_of(RELAYED_BYTES_MAX), with_record_of(RELAYED_BYTES_MAX + 1)
    assert round_trips(replace(header, pages=(largest,)))
    assert not round_trips(replace(header, pages=(too_large,)))
    assert not round_trips(replace(header, pages=(largest, OWN_PAGE)))


@pytest.mark.parametrize(
    "fields",
    [
        [1, 7, bytes(9)],
        [1, 7, "12345678"],
        [1, 7, [0] * 8],
        [4, [1, 2], [], False],
        [4, None, [], False],
        [5, 7],
        [5, {}],
        [5, [7]],
        [7, 7, 0],
    ],
    ids=str,
)
def test_packed_field_of_the_wrong_type_or_length_is_rejected(fields: list[object]) -> None:
    payload = b"\x80" + msgpack.packb([1, "n", "id", 0, *fields])
    with pytest.raises(DecodeError):
        decode_envelope_untrusted(payload, bytes_max=BYTES_MAX)


def test_message_without_its_optional_packed_fields_is_accepted() -> None:
    payload = b"\x80" + msgpack.packb([1, "n", "id", 0, 1, 7])
    assert decode_envelope_untrusted(payload, bytes_max=BYTES_MAX).message == Compare(7)
