"""Decoding of valid and malformed discovery requests."""

from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from svcmesh.integrations.xds.messages import Request, cluster, read_request_untrusted
from svcmesh.lib.golang.protobuf import MessageError, fields_untrusted, message, number, text


def test_request_is_decoded() -> None:
    sent = (
        b"\x12\x05\n\x03any"  # node { id: "any" }
        b"\x1a\x03web\x1a\x02db"  # resource_names
        b"\x22\x01T\x2a\x011"  # type_url, response_nonce
        b"\x32\x08\x08\x03\x12\x04oops"  # error_detail { code: 3 message: "oops" }
    )
    assert read_request_untrusted(sent) == Request("T", frozenset({"web", "db"}), "oops", "any")


@given(st.lists(st.tuples(st.integers(1, 10_000), st.integers(0, 2**64 - 1) | st.binary())))
def test_fields_round_trip(fields: list[tuple[int, int | bytes]]) -> None:
    written = b"".join(
        number(field, value) if isinstance(value, int) else message(field, value)
        for field, value in fields
    )
    assert [*fields_untrusted(written)] == fields


@given(st.binary())
def test_arbitrary_bytes_decode_or_raise_message_error(data: bytes) -> None:
    with suppress(MessageError):
        read_request_untrusted(data)
    with suppress(MessageError):
        read_request_untrusted(text(4, "T") + message(6, data))


def test_cluster_has_no_limit_on_concurrent_calls() -> None:
    # circuit_breakers { thresholds { max_requests { value: 4294967295 } } }
    assert cluster("web").endswith(bytes.fromhex("520a 0a08 2206 08ffffffff0f"))
