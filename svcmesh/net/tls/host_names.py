"""Matches host names against certificates, by the rules of Go's crypto/x509.

Unlike OpenSSL, Go ignores a trailing dot in the host name, and accepts wildcards such as
`*.internal` and wildcards that stand for a label with an underscore.
"""

import re
from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any, Final

_HOST_NAME: Final = re.compile(r"\w[\w-]*(\.\w[\w-]*)*\.?", re.ASCII)
_STRICT_HOST_NAME: Final = re.compile(r"[a-z0-9-]+(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?){2,}")
"""The host names that OpenSSL matches against a wildcard."""


def is_valid_for(certificate: Mapping[str, Any], host: str) -> bool:
    """Return whether a certificate from `getpeercert` is valid for a host name or IP address."""
    names = certificate.get("subjectAltName", ())
    if (address := _address(host)) is not None:
        return any(kind == "IP Address" and _address(value) == address for kind, value in names)
    try:
        host = (host if host.isascii() else host.encode("idna").decode()).lower()
    except UnicodeError:
        return False
    if patterns := [value for kind, value in names if kind == "DNS"]:
        return any(matches(pattern, host) for pattern in patterns)
    # Go has dropped the fallback to the common name, so it keeps OpenSSL's narrower rules.
    fields = (field for part in certificate.get("subject", ()) for field in part)
    return any(
        matches(value, host) if _STRICT_HOST_NAME.fullmatch(host) else _equals(value, host)
        for key, value in fields
        if key == "commonName"
    )


def matches(pattern: str, host: str) -> bool:
    """Return whether a DNS name from a certificate covers `host`, which must be lowercase.

    A wildcard must be the whole first label, and stands for exactly one label.
    """
    if _equals(pattern, host):
        return True
    if not _HOST_NAME.fullmatch(host):
        return False
    host = host.removesuffix(".")
    _, dot, parent = host.partition(".")
    return _equals(pattern, host) or bool(dot and _equals(pattern, f"*.{parent}"))


def _equals(pattern: str, host: str) -> bool:
    return bool(host) and pattern.isascii() and pattern.lower() == host


def _address(text: str) -> bytes | None:
    """Return an IP address in 16-byte form, or None if `text` is not an address."""
    try:
        packed = ip_address(text.strip()).packed
    except ValueError:
        return None
    return packed if len(packed) == 16 else bytes(10) + b"\xff\xff" + packed
