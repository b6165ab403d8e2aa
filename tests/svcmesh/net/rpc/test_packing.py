"""Strings with non-UTF-8 bytes survive RPC encoding."""

import msgpack
import pytest
from hypothesis import strategies as st

from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.net.rpc.frames import (
    LONG_ITEMS,
    pack_in_pieces,
    unpack_incrementally,
    unpack_untrusted,
)
from svcmesh.net.rpc.packing import pack, typed_decoder
from tests.support.sampling import given_sampled

NAMES = st.binary(max_size=6).map(lambda raw: raw.decode("utf-8", "surrogateescape"))


@given_sampled(
    st.recursive(NAMES | st.binary(), lambda one: st.lists(one) | st.dictionaries(NAMES, one)),
    quick=15,
    slow=50,
)
def test_non_utf8_strings_round_trip(said: object) -> None:
    assert unpack_untrusted(pack(said), containers_max=None) == said


def test_large_response_with_a_non_utf8_string_round_trips() -> None:
    frame = [1, 7, ["\udcff", *["plain"] * LONG_ITEMS]]
    assert run_to_completion(unpack_incrementally(b"".join(pack_in_pieces(frame)))) == frame


def test_older_version_decodes_everything_except_the_non_utf8_string() -> None:
    read = msgpack.unpackb(pack([0, "a", ["caf\udce9", b"\xff"]]), strict_map_key=False)
    assert read == [0, "a", [msgpack.ExtType(1, b"caf\xe9"), b"\xff"]]


def test_typed_decoder_accepts_non_utf8_strings_only_as_str() -> None:
    read = typed_decoder(tuple[str, bytes])
    assert read(pack(["caf\udce9", b"\xff"])) == ("caf\udce9", b"\xff")
    for other in (["caf\udce9", "\udcff"], [b"caf\xe9", b""], ["caf\udce9"]):
        with pytest.raises(ValueError, match=r"Expected|encode"):
            read(pack(other))
