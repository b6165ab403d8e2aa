"""No decoder of network input allocates memory for list items that a message only declares."""

import tracemalloc
from functools import partial

import pytest

from gossip import errors as gossip_errors
from gossip.wire import body
from svcmesh.catalog.replica import fields
from svcmesh.cluster.lan.events import decode_user_event_untrusted
from svcmesh.cluster.wan.summaries import codec
from svcmesh.errors import DecodeError
from svcmesh.lib.msgpack_decoding import unpack_msgpack_untrusted
from svcmesh.net.rpc import frames

DECODERS = {
    "gossip": body.unpack_untrusted,
    "catalog": fields.unpack_untrusted,
    "user event": partial(decode_user_event_untrusted, ltime=1),
    "summary": lambda data: codec.decode_untrusted(bytes([codec.SUMMARY_BYTE]) + data),
    "rpc call": partial(frames.unpack_untrusted, containers_max=10),
    "rpc response": partial(frames.unpack_untrusted, containers_max=None),
}
HEADER_OF_1024_ITEMS = b"\xdc\x04\x00"


@pytest.mark.parametrize("name", DECODERS)
def test_nested_list_headers_are_rejected_without_allocating_the_lists(name):
    tracemalloc.start()
    try:
        with pytest.raises((DecodeError, gossip_errors.DecodeError, frames.FrameError)):
            DECODERS[name](HEADER_OF_1024_ITEMS * 460)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 500_000  # The lists would take 3.7 MB.


@pytest.mark.parametrize(
    "data",
    [b"", b"\x01\x01", b"\x81\x90\x01", b"\x91" * 100_000 + b"\x01"],
    ids=["empty", "trailing bytes", "list as key", "deep"],
)
def test_malformed_data_raises_value_error(data):
    with pytest.raises(ValueError, match=r"\w"):
        unpack_msgpack_untrusted(data, strict_map_key=False)
