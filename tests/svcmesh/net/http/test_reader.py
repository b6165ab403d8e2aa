"""Parsing of HTTP requests from bytes."""

import pytest

from svcmesh.net.http.limits import BODY_AHEAD_BYTES_MAX
from svcmesh.net.http.messages import Request
from svcmesh.net.http.reader import RequestReader
from tests.svcmesh.net.http.test_blocking import Client


@pytest.mark.parametrize(
    ("fields", "begins_with_its_head"),
    [
        ("Content-Length: 5", False),
        (f"Content-Length: {BODY_AHEAD_BYTES_MAX}", True),
        ("Transfer-Encoding: chunked", True),
        ("Content-Length: 5\r\nExpect: 100-continue", True),
    ],
)
def test_dispatch_waits_only_for_short_bodies(fields: str, begins_with_its_head: bool) -> None:
    begun: list[Request] = []
    reader = RequestReader(
        Client(),
        "",
        on_request=begun.append,
        fast_path=lambda _: False,
        slow_path_headers=frozenset(),
        hosts=None,
        has_tokens=False,
    )
    reader.feed(f"PUT /v1/kv/a HTTP/1.1\r\nHost: n1\r\n{fields}\r\n\r\n".encode())
    assert len(begun) == begins_with_its_head
    if not begins_with_its_head:
        reader.feed(b"hel")
        assert begun == []
        reader.feed(b"lo")
        assert [request.whole_body for request in begun] == [b"hello"]
