"""Formats API timestamps as local times and ages."""

from datetime import UTC, datetime, timedelta
from typing import Final

_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "m"), (1, "s"))


def parse_timestamp(text: str) -> datetime:
    """Parse an RFC 3339 timestamp from the API, and convert it to local time."""
    return datetime.fromisoformat(text).astimezone()


def age_s(text: str, *, now: datetime | None = None) -> float:
    """Return the seconds elapsed since the timestamp `text`."""
    return ((now or datetime.now(UTC)) - parse_timestamp(text)) / timedelta(seconds=1)


def age(text: str, *, now: datetime | None = None) -> str:
    """Format the time since the timestamp `text` in at most two units: `2m5s`, `3d`, `0s`."""
    left_s = max(int(age_s(text, now=now)), 0)
    parts: list[str] = []
    for unit_s, letter in _UNITS:
        count, left_s = divmod(left_s, unit_s)
        if count or parts:
            parts.append(f"{count}{letter}" if count else "")
    return "".join(parts[:2]) or "0s"


def since(text: str, *, now: datetime | None = None) -> str:
    """Format a timestamp as `since 12:03:11, 2m5s ago`, adding the date unless it is today."""
    at = parse_timestamp(text)
    today = (now or datetime.now(UTC)).astimezone(at.tzinfo).date()
    shown = f"{at:%H:%M:%S}" if at.date() == today else f"{at:%Y-%m-%d %H:%M:%S}"
    return f"since {shown}, {age(text, now=now)} ago"
