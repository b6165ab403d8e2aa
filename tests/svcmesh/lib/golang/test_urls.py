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
def test_path_is_escaped_only_if_necessary(path: str, sent: str) -> None:
    assert escaped_path(path) == sent


@pytest.mark.parametrize(("path", "escape"), [("/100%", "%"), ("/%zz1", "%zz"), ("/%1", "%1")])
def test_invalid_escape_is_reported(path: str, escape: str) -> None:
    with pytest.raises(ValueError, match=f'invalid URL escape "{escape}"'):
        escaped_path(path)


def test_queries_and_hosts_are_encoded_and_control_characters_rejected() -> None:
    assert escaped_query("a=b c&d=%20&e=ü'") == "a=b%20c&d=%20&e=%C3%BC'"
    assert (ascii_host("grün.example"), ascii_host("a.b")) == ("xn--grn-ioa.example", "a.b")
    with pytest.raises(ValueError, match="control character"):
        check_url("http://a/\nb")
