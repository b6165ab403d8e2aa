"""Response heads are the same with and without a template."""

import pytest

from svcmesh.net.http.writing import HeadFormatter


@pytest.mark.parametrize(
    ("own", "added", "lines"),
    [
        ({"A": "%s é"}, {"B": "2"}, ["A: %s é", "B: 2"]),
        ({"A": "1"}, {"B": "5%s"}, ["A: 1", "B: 5%s"]),
        ({"A%d": "1"}, {}, ["A%d: 1"]),
        ({"A": "1", "B": "2"}, {"a": "%s"}, ["B: 2", "a: %s"]),
        ({"A": "\udcff"}, {}, ["A: ?"]),
    ],
)
def test_head_has_the_headers_of_the_response_and_of_the_server(own, added, lines):
    heads, expected = HeadFormatter(added), "\r\n".join(["HTTP/1.1 200 OK", *lines, ""])
    assert heads.format(200, own, None).decode() == expected
    assert heads.format(200, own, 7).decode() == expected + "Content-Length: 7\r\n"


@pytest.mark.parametrize("headers", [{"A": "1\nB: 2"}, {"A": "1\r"}, {"A\n": "1"}])
def test_line_break_in_a_header_is_rejected(headers):
    with pytest.raises(ValueError, match="line break"):
        HeadFormatter({}).format(200, headers, 0)
