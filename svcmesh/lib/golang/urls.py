"""URL escaping compatible with Go's net/url, which accepts spaces and non-ASCII characters."""

import posixpath
import re
from typing import Final
from urllib.parse import quote, unquote_to_bytes

_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2}).{0,2}", re.DOTALL)
_BRACKETED_HOST: Final = re.compile(
    r"\A([^/?#]*//(?:[^/?#]*@)?)\[([\w.-]+)\](?=(?::[0-9]*)?(?:[/?#]|\Z))"
)
_SAFE_PATH: Final = re.compile(r"[A-Za-z0-9\-_.~!$&'()*+,;=:@\[\]/%]*")
"""Matches a path that can be sent without further escaping."""
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_PRINTABLE: Final = "".join(map(chr, range(0x21, 0x7F)))


def check_url(url: str) -> None:
    """Check that a URL contains no ASCII control characters.

    Raises:
        ValueError: The URL contains such a character. The message matches Go's.
    """
    if _CONTROL.search(url):
        raise ValueError("net/url: invalid control character in URL")


def unbracketed(url: str) -> str:
    """Remove brackets from an IPv4 address or host name. `urllib` rejects them, unlike Go."""
    return _BRACKETED_HOST.sub(r"\1\2", url)


def escaped_path(path: str) -> str:
    """Percent-encode a URL path for use in a request line.

    As in Go, a path with any character that needs escaping is decoded and re-encoded entirely, so
    `%2F` in such a path becomes a slash.

    Raises:
        ValueError: The path contains an invalid escape. The message matches Go's.
    """
    if bad := _BAD_ESCAPE.search(path):
        raise ValueError(f'invalid URL escape "{bad[0]}"')
    if _SAFE_PATH.fullmatch(path):
        return path
    return quote(unquote_to_bytes(path), safe="$&+,/:;=@")


def path_segment(name: str) -> str:
    """Percent-encode `name` as a single path segment, even if it is `..` or contains a slash.

    Bytes that are not valid UTF-8 are passed as surrogate escapes, as in Python's file names.
    """
    escaped = quote(name, safe="", errors="surrogateescape")
    return escaped.replace(".", "%2E") if name in (".", "..") else escaped


def key_path(key: str) -> str:
    """Return the HTTP API path of a KV key or key prefix, percent-encoded."""
    escaped = f"/{quote(key, safe='/', errors='surrogateescape')}"
    # Escape `//` and `/.`, which path normalization would otherwise remove.
    return "/v1/kv" + escaped.replace("//", "/%2F").replace("/.", "/%2E")


def typed_key(text: str) -> str:
    """Return the KV key or prefix that a user means by `text`: as in Consul, without a leading `/`.

    Only one slash is removed, so `//a` addresses the key `/a`.
    """
    return text.removeprefix("/")


def join_key(prefix: str, name: str) -> str:
    """Return the key `name` under `prefix`, cleaned like Go's `path.Join`, with no leading `/`."""
    return posixpath.normpath(f"{prefix}/{name}").lstrip("/")


def escaped_query(query: str) -> str:
    """Percent-encode spaces, control characters and non-ASCII characters in a query string.

    Go sends them unescaped, but servers reject a query that contains a space.
    """
    return quote(query, safe=_PRINTABLE, errors="surrogateescape")


def ascii_host(host: str) -> str:
    """Return the ASCII (IDNA) form of a host name, for DNS and the Host header.

    Raises:
        ValueError: The name cannot be encoded.
    """
    return host if host.isascii() else host.encode("idna").decode("ascii")
