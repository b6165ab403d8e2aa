"""JSON encoding of response bodies."""

import tracemalloc

import orjson

from svcmesh.net.http.encoding import COPY_BYTES_MAX, json_bytes


def test_encoded_bodies_do_not_retain_extra_buffer_space() -> None:
    tracemalloc.start()
    try:
        before = tracemalloc.get_traced_memory()[0]
        bodies = [json_bytes({"Node": "n1", "Number": number}) for number in range(1000)]
        used_bytes = tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()
    assert used_bytes < sum(map(len, bodies)) + 100 * len(bodies)


def test_short_and_long_bodies_are_the_same_json() -> None:
    long = ["x" * 1000] * (COPY_BYTES_MAX // 1000 + 1)
    assert json_bytes(["x"]) == b'["x"]'
    assert orjson.loads(json_bytes(long)) == long


def test_non_utf8_bytes_become_replacement_characters() -> None:
    assert json_bytes({"tag": "a\udcff"}) == '{"tag":"a\ufffd"}'.encode()
