"""Go's text formats for booleans, durations, timestamps, base64, addresses and errors.

Flags, configuration files and the HTTP API use these formats for compatibility with Consul.
"""

import os
import re
from base64 import b64decode
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from svcmesh.lib.phrases import shorten

PORT_MAX: Final = 65535
UINT_MAX: Final = 2**64 - 1

_TRUE: Final = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "FALSE", "false", "False"})

_UNIT_S: Final = {
    "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0,
}  # fmt: skip
_WINSOCK_ERRORS_MIN: Final = 10_000
_NANOSECONDS_MAX: Final = 2**63
"""The smallest duration that overflows Go's `time.Duration`."""
_NUMBER_AND_UNIT: Final = re.compile(r"([0-9]+\.?[0-9]*|\.[0-9]+)([^0-9.]*)")
_TIMESTAMP: Final = re.compile(
    # `datetime` accepts the hour 24, which RFC 3339 forbids.
    r"(?P<whole>\d{4}-\d\d-\d\dT(?!24)\d\d:\d\d:\d\d)"
    r"(?:\.(?P<digits>\d+))?(?P<zone>Z|[+-]\d\d:\d\d)",
    re.ASCII,
)
_NO_BASE64: Final = re.compile(r"[^A-Za-z0-9+/=\r\n]")


def parse_bool(text: str) -> bool:
    """Parse a boolean like Go's `strconv.ParseBool`.

    Raises:
        ValueError: `text` is not a boolean. The message matches Go's.
    """
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError(f'strconv.ParseBool: parsing "{text}": invalid syntax')


def parse_uint(text: str) -> int:
    """Parse a decimal unsigned 64-bit integer.

    Raises:
        ValueError: `text` is invalid or out of range. The message matches Go's.
    """
    # `isdigit` alone accepts "²", and `int` rejects strings with thousands of digits.
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f'strconv.ParseUint: parsing "{text}": invalid syntax')
    digits = text.lstrip("0") or "0"
    if len(digits) > len(str(UINT_MAX)) or int(digits) > UINT_MAX:
        raise ValueError(f'strconv.ParseUint: parsing "{text}": value out of range')
    return int(digits)


def decode_base64(text: str) -> bytes:
    """Decode base64, ignoring line breaks as Go does.

    Raises:
        ValueError: `text` is not valid base64. The message matches Go's.
    """
    try:
        return b64decode(text.replace("\n", "").replace("\r", ""), validate=True)
    except ValueError:
        wrong = _NO_BASE64.search(text)
        at = wrong.start() if wrong else len(text)
        raise ValueError(f"illegal base64 data at input byte {at}") from None


def parse_duration(text: str) -> float:
    """Parse a Go duration such as `1h30m`, `1.5s` or `100ms` into seconds.

    Raises:
        ValueError: `text` is not a valid duration. The message matches Go's.
    """
    if text in {"0", "+0", "-0"}:
        return 0.0
    total_s, position = 0.0, int(text.startswith(("+", "-")))
    problem = "invalid"
    while part := _NUMBER_AND_UNIT.match(text, position):
        count, unit = part.groups()
        if unit not in _UNIT_S:
            problem = f'unknown unit "{shorten(unit)}" in' if unit else "missing unit in"
            break
        total_s, position = total_s + float(count) * _UNIT_S[unit], part.end()
        if position == len(text) and total_s * 1e9 < _NANOSECONDS_MAX:
            return -total_s if text.startswith("-") else total_s
    raise ValueError(f'time: {problem} duration "{shorten(text)}"')


def join_host_port(host: str, port: int) -> str:
    """Format `host:port`, with an IPv6 address in brackets, like Go's `net.JoinHostPort`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def os_reason(error: OSError) -> str:
    """Describe an OS error in Go's wording, such as `permission denied`."""
    if isinstance(error, TimeoutError):
        return "i/o timeout"
    if error.errno is None:
        return str(error) or type(error).__name__
    if error.errno >= _WINSOCK_ERRORS_MIN:
        # `os.strerror` does not know these. Use the common wording for the most frequent one.
        is_refused = isinstance(error, ConnectionRefusedError)
        return "connection refused" if is_refused else str(error.strerror).lower().rstrip(".")
    return os.strerror(error.errno).lower()


def error_list(problems: Sequence[str]) -> str:
    """Format errors like hashicorp/go-multierror, without its two trailing newlines."""
    count = f"{len(problems)} error{'s' if len(problems) > 1 else ''} occurred:"
    return "\n".join([count, *(f"\t* {problem}" for problem in problems)])


def format_duration(seconds: float) -> str:
    """Format seconds as a duration with a single unit, such as `90s`, `5m` or `100ms`."""
    if seconds < 0:
        return "-" + format_duration(-seconds)
    if 0 < seconds < 1:
        return f"{_decimal(seconds * 1000, digits=6)}ms"
    for unit, unit_s in (("h", 3600), ("m", 60)):
        if seconds >= unit_s and seconds % unit_s == 0:
            return f"{seconds / unit_s:.0f}{unit}"
    return f"{_decimal(seconds, digits=9)}s"


def duration_string(seconds: float) -> str:
    """Format seconds like a Go duration: `1h0m0s`, `1m30s`, `1.5s`, `100ms` or `0s`."""
    if seconds < 0:
        return "-" + duration_string(-seconds)
    if 0 < seconds < 1:
        for unit, unit_s in (("ms", 1e-3), ("µs", 1e-6)):
            if seconds >= unit_s:
                return f"{round(seconds / unit_s, 6):g}{unit}"
        return f"{round(seconds / 1e-9)}ns"
    minutes, left_s = divmod(seconds, 60)
    hours, minutes = divmod(int(minutes), 60)
    text = f"{_decimal(left_s, digits=9)}s"
    if hours:
        return f"{hours}h{minutes}m{text}"
    return f"{minutes}m{text}" if minutes else text


def _decimal(number: float, *, digits: int) -> str:
    """Format a number without an exponent, with at most `digits` decimal places."""
    return f"{number:.{digits}f}".rstrip("0").rstrip(".")


def format_rfc3339(at_utc: float) -> str:
    """Format Unix time as an RFC 3339 timestamp in UTC, with milliseconds."""
    at = datetime.fromtimestamp(at_utc, UTC)
    return at.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_rfc3339_ns(at_ns_utc: int, offset_s: int = 0) -> str:
    """Format Unix nanoseconds as an RFC 3339 timestamp, without trailing zeros.

    `offset_s` is the offset from UTC.
    The time 0 is formatted as Go's zero time, which means "never".
    """
    if not at_ns_utc:
        return "0001-01-01T00:00:00Z"
    seconds, left_ns = divmod(at_ns_utc, 10**9)
    text = datetime.fromtimestamp(seconds + offset_s, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    digits = f"{left_ns:09d}".rstrip("0")
    hours, minutes = divmod(abs(offset_s) // 60, 60)
    zone = f"{'-' if offset_s < 0 else '+'}{hours:02d}:{minutes:02d}" if offset_s else "Z"
    return f"{text}.{digits}{zone}" if digits else f"{text}{zone}"


def rfc3339_offset_s(text: str) -> int:
    """Return the offset from UTC of a timestamp that `parse_rfc3339_ns` accepts."""
    if text.endswith("Z"):
        return 0
    return int(f"{text[-6]}1") * (3600 * int(text[-5:-3]) + 60 * int(text[-2:]))


def parse_rfc3339_ns(text: str) -> int:
    """Parse an RFC 3339 timestamp into Unix nanoseconds.

    Times before 1970, including Go's zero time, return 0.

    Raises:
        ValueError: `text` is not an RFC 3339 timestamp.
    """
    match = _TIMESTAMP.fullmatch(text)
    if match is None:
        raise ValueError(f'expected a time such as "2030-01-31T00:00:00Z", got "{text}"')
    seconds = int(datetime.fromisoformat(match["whole"] + match["zone"]).timestamp())
    return max(0, seconds * 10**9 + int((match["digits"] or "0")[:9].ljust(9, "0")))
