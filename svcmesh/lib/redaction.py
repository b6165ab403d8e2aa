"""Masking of credentials in URLs, for check output, logs and error messages."""

import re
from typing import Final

MASK: Final = "***"

_SCHEME: Final = re.compile(r"\s*(?:[A-Za-z][A-Za-z0-9+.-]*:/+|//)?")
_AUTHORITY: Final = re.compile(r"(?:([^/?#]*)@)?(?:\[[^\]/@]*\]|[^:/?#@]*)(?::\d+)?(?=[/?#]|\Z)")
_USERINFO_IN_TEXT: Final = re.compile(r"(?<=://)[^\s/?#\"<>]+(?=@)")
_SECRET_PARAMETER: Final = re.compile(
    r"""([?&][\w.-]{0,40}?
        (?:token|secret|password|passwd|pwd|pass|key|auth|signature|sig|credentials?)=)
        [^&#\s"'<>]+""",
    re.VERBOSE | re.IGNORECASE,
)


def redact_url(url: str) -> str:
    """Mask a URL's user name and password, and the values of query parameters such as `token`.

    The URL may be malformed, typically because its password contains an unescaped `/` or `#`. In
    that case, everything between the scheme and the last `@` is masked.
    """
    scheme = _SCHEME.match(url)
    assert scheme is not None
    start = scheme.end()
    authority = _AUTHORITY.match(url, start)
    end = url.rfind("@") if authority is None else authority.end(1)
    if end > start:
        url = f"{url[:start]}{MASK}{url[end:]}"
    return _SECRET_PARAMETER.sub(rf"\1{MASK}", url)


def redact_text(text: str) -> str:
    """Mask the credentials of every well-formed URL in free text, such as a program's output."""
    if "://" not in text:
        return text
    return _SECRET_PARAMETER.sub(rf"\1{MASK}", _USERINFO_IN_TEXT.sub(MASK, text))
