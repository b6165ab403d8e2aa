"""Strings with non-UTF-8 bytes survive RPC encoding."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.net.rpc.frames import LONG_ITEMS, pack_in_steps, unpack_in_steps, unpack_untrusted
from svcmesh.net.rpc.packing import pack, reader_of
from svcmesh.store.state.steps import at_once

NAMES = st.binary(max_size=6).map(lambda raw: raw.decode("utf-8", "surrogateescape"))


@given(st.recursive(NAMES | st.binary(), lambda one: st.lists(one) | st.dictionaries(NAMES, one)))
def test_any_bytes_are_a_name_and_arrive_as_it(said: object) -> None:
    assert unpack_untrusted(pack(said), containers_max=None) == said


def test_a_long_answer_with_such_a_name_arrives() -> None:
    said = [1, 7, ["\udcff", *["plain"] * LONG_ITEMS]]
    assert at_once(unpack_in_steps(at_once(pack_in_steps(said)))) == said


def test_an_earlier_release_reads_all_but_the_name() -> None:
    read = msgpack.unpackb(pack([0, "a", ["caf\udce9", b"\xff"]]), strict_map_key=False)
    assert read == [0, "a", [msgpack.ExtType(1, b"caf\xe9"), b"\xff"]]


def test_a_reader_of_a_type_takes_such_a_name_for_a_text_and_nothing_else() -> None:
    read = reader_of(tuple[str, bytes])
    assert read(pack(["caf\udce9", b"\xff"])) == ("caf\udce9", b"\xff")
    for other in (["caf\udce9", "\udcff"], [b"caf\xe9", b""], ["caf\udce9"]):
        with pytest.raises(ValueError, match=r"Expected|encode"):
            read(pack(other))
