"""URLs as Go's programs send them (net/url): written as people do, with spaces and umlauts."""

import re
from typing import Final
from urllib.parse import quote, unquote_to_bytes

_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2}).{0,2}", re.DOTALL)
_SOUND_PATH: Final = re.compile(r"[A-Za-z0-9\-_.~!$&'()*+,;=:@\[\]/%]*")
"""One that is sent as it stands."""
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_PRINTABLE: Final = "".join(map(chr, range(0x21, 0x7F)))


def check_url(url: str) -> None:
    """Look at a URL before it is taken apart.

    Raises:
        ValueError: It has what no URL may have, in Go's words.
    """
    if _CONTROL.search(url):
        raise ValueError("net/url: invalid control character in URL")


def escaped_path(path: str) -> str:
    """The path of a request.

    As in Go, one with a character that has to be escaped is escaped anew as a whole: `%2F` in it
    becomes a slash.

    Raises:
        ValueError: An escape in it is none, in Go's words.
    """
    if bad := _BAD_ESCAPE.search(path):
        raise ValueError(f'invalid URL escape "{bad[0]}"')
    if _SOUND_PATH.fullmatch(path):
        return path
    return quote(unquote_to_bytes(path), safe="$&+,/:;=@")


def path_segment(name: str) -> str:
    """A name as one segment of a path, also one that would lead to another folder.

    Bytes that are no UTF-8 are halves of surrogate pairs, as in Python's names of files.
    """
    escaped = quote(name, safe="", errors="surrogateescape")
    return escaped.replace(".", "%2E") if name in (".", "..") else escaped


def key_path(key: str) -> str:
    """Where the API has a key, or all that begin so; bytes as in `path_segment`."""
    escaped = f"/{quote(key, safe='/', errors='surrogateescape')}"
    # `//` and `/.` as they are would be tidied up on the way.
    return "/v1/kv" + escaped.replace("//", "/%2F").replace("/.", "/%2E")


def escaped_query(query: str) -> str:
    """The query of a request. Go sends it as it stands, which servers refuse if it has a space."""
    return quote(query, safe=_PRINTABLE, errors="surrogateescape")


def ascii_host(host: str) -> str:
    """A host name as DNS and the Host header have it.

    Raises:
        ValueError: It cannot be one.
    """
    return host if host.isascii() else host.encode("idna").decode("ascii")
