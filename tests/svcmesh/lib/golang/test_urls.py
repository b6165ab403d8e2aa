"""URL escaping follows the rules of Go's net/url."""

import pytest

from svcmesh.lib.golang.urls import ascii_host, check_url, escaped_path, escaped_query


@pytest.mark.parametrize(
    ("path", "sent"),
    [
        ("/", "/"),
        ("/state of shop", "/state%20of%20shop"),
        ("/größe", "/gr%C3%B6%C3%9Fe"),
        ("/a%2Fb(1)!", "/a%2Fb(1)!"),
        ("/a%2Fb (1)!", "/a/b%20%281%29%21"),
        ('/x"y{z}', "/x%22y%7Bz%7D"),
        ("/%e4", "/%e4"),
    ],
)
def test_a_path_is_escaped_where_it_has_to_be(path: str, sent: str) -> None:
    assert escaped_path(path) == sent


@pytest.mark.parametrize(("path", "escape"), [("/100%", "%"), ("/%zz1", "%zz"), ("/%1", "%1")])
def test_an_escape_that_is_none_is_named(path: str, escape: str) -> None:
    with pytest.raises(ValueError, match=f'invalid URL escape "{escape}"'):
        escaped_path(path)


def test_queries_and_hosts_can_be_sent_as_well() -> None:
    assert escaped_query("a=b c&d=%20&e=ü'") == "a=b%20c&d=%20&e=%C3%BC'"
    assert (ascii_host("grün.example"), ascii_host("a.b")) == ("xn--grn-ioa.example", "a.b")
    with pytest.raises(ValueError, match="control character"):
        check_url("http://a/\nb")
