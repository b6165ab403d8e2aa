import pytest

from svcmesh.net.http_response import InvalidResponseError, ResponseReader

WHOLE = b"HTTP/1.1 200 All Right\r\nX-A: 1\r\nContent-Length: 2\r\n\r\nhi"


def read(raw: bytes, *, step: int = 1, is_head: bool = False) -> ResponseReader:
    reader = ResponseReader(is_head=is_head)
    for at in range(0, len(raw), step):
        reader.feed(raw[at : at + step])
    return reader


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_response_is_parsed_regardless_of_chunk_size(step: int) -> None:
    found = read(b"HTTP/1.1 100 Continue\r\nX-B: 2\r\n\r\n" + WHOLE, step=step)
    assert (found.status, found.reason, found.body) == (200, b"All Right", b"hi")
    assert found.fields == [(b"X-A", b"1"), (b"Content-Length", b"2")]
    assert (found.is_complete, found.keeps_alive) == (True, True)


def test_trailing_data_does_not_change_the_response() -> None:
    found = read(WHOLE + b"HTTP/1.1 500 No\r\nX-B: 2\r\nContent-Length: 1\r\n\r\n!", step=1000)
    assert (found.status, found.reason, found.body) == (200, b"All Right", b"hi")
    assert [name for name, _ in found.fields] == [b"X-A", b"Content-Length"]
    assert not found.keeps_alive


@pytest.mark.parametrize(("framing", "is_whole"), [(b"", True), (b"Content-Length: 9\r\n", False)])
def test_eof_completes_only_a_body_without_a_length(framing: bytes, is_whole: bool) -> None:
    found = read(b"HTTP/1.1 200 OK\r\n" + framing + b"\r\nhi")
    assert not found.is_complete
    found.feed_eof()
    assert (found.is_complete, found.body) == (is_whole, b"hi")


def test_head_response_has_no_body() -> None:
    assert read(WHOLE.removesuffix(b"hi"), is_head=True).is_complete


def test_non_http_data_is_rejected() -> None:
    with pytest.raises(InvalidResponseError, match="HTTP"):
        read(b"SSH-2.0-OpenSSH\r\n", step=1000)
