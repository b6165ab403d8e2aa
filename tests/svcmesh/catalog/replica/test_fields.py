"""The wire form of node IDs, and the limits on decoded msgpack values."""

import msgpack
import pytest

from svcmesh.catalog.records import ELEMENTS_MAX
from svcmesh.catalog.replica.fields import pack_id, unpack_id_untrusted, unpack_untrusted
from svcmesh.errors import DecodeError

UUID = "0f4a0e0e-1111-4222-8333-444455556666"


@pytest.mark.parametrize(
    "node_id", [UUID, UUID.upper(), UUID.replace("-", ""), UUID[:-2], UUID + "77", "x" * 16]
)
def test_only_a_canonical_uuid_is_packed_and_every_node_id_round_trips(node_id):
    packed = pack_id(node_id)
    assert isinstance(packed, bytes) is (node_id == UUID)
    assert unpack_id_untrusted(packed) == node_id


@pytest.mark.parametrize("length", [15, 17])
def test_bytes_of_the_wrong_length_are_not_decoded_as_a_uuid(length):
    assert unpack_id_untrusted(bytes(length)) == bytes(length)


@pytest.mark.parametrize(
    "raw",
    [
        msgpack.packb([0] * (ELEMENTS_MAX + 1)),
        msgpack.packb(dict.fromkeys(map(str, range(ELEMENTS_MAX + 1)))),
        msgpack.packb({1: 2}),
        msgpack.packb(msgpack.ExtType(1, b"x")),
        b"\xa1\xff",
    ],
    ids=["long array", "large map", "integer key", "extension", "invalid UTF-8"],
)
def test_value_outside_the_limits_is_rejected(raw):
    with pytest.raises(DecodeError):
        unpack_untrusted(raw)
