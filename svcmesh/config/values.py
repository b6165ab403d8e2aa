"""Parses and formats setting values.

Values in files are strictly typed, whereas flags are strings. Both parse to the same Python values.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum

from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import format_duration, parse_bool, parse_duration
from svcmesh.lib.golang.json_fields import json_kind

type Value = str | int | float | bool | tuple[str, ...] | dict[str, str | float | tuple[str, ...]]
"""A parsed setting value. Durations are in seconds."""


class Kind(StrEnum):
    """The type of a setting. The enum values appear in help and error messages."""

    STRING = "string"
    INTEGER = "int"
    BOOLEAN = "bool"
    DURATION = "duration"
    STRINGS = "array of strings"
    STRING_MAP = "object of strings"
    DURATION_MAP = "object of durations"
    STRINGS_MAP = "object of arrays of strings"


class TypedValues:
    """Typed accessors for the merged setting values, keyed by setting path."""

    def __init__(self, values: Mapping[str, Value]) -> None:
        self.all = values

    def text(self, path: str) -> str:
        """Return a string setting, or "" if it is not set."""
        value = self.all.get(path, "")
        assert isinstance(value, str), path
        return value

    def boolean(self, path: str, default: bool | None = None) -> bool:
        """Return a boolean setting. `default` is required if the setting declares none."""
        value = self.all.get(path, default)
        assert isinstance(value, bool), path
        return value

    def integer(self, path: str) -> int:
        return self._typed(path, int)

    def seconds(self, path: str) -> float:
        """Return a duration setting in seconds."""
        return self._typed(path, float)

    def texts(self, path: str) -> tuple[str, ...]:
        """Return a setting that is a list of strings."""
        return self._typed(path, tuple)

    def mapping(self, path: str) -> dict[str, str | float]:
        """Return a setting that maps names to strings or durations."""
        return self._typed(path, dict)

    def lists(self, path: str) -> dict[str, tuple[str, ...]]:
        """Return a setting that maps names to lists of strings."""
        return self._typed(path, dict)

    def _typed[T](self, path: str, kind: type[T]) -> T:
        value = self.all[path]
        assert isinstance(value, kind), path
        return value


def value_from_json(kind: Kind, raw: object, *, at: str) -> Value:
    """Convert a decoded JSON value to the type `kind`, for the setting at path `at`.

    Raises:
        ConfigError: The value has the wrong type or is an invalid duration.
    """
    match kind, raw:
        case Kind.STRING, str():
            return raw
        case Kind.BOOLEAN, bool():
            return raw
        case Kind.INTEGER, int() if not isinstance(raw, bool):
            return raw
        case Kind.INTEGER, float() if raw.is_integer():
            return int(raw)
        case Kind.DURATION, str():
            return _duration(raw, at=at)
        case Kind.STRINGS, list():
            return _strings(raw, at=at)
        case Kind.STRING | Kind.BOOLEAN | Kind.INTEGER | Kind.DURATION, [str() | int() as scalar]:
            # As in Consul: `client_addr = ["127.0.0.1"]`.
            return value_from_json(kind, scalar, at=at)
        case Kind.STRING_MAP, dict():
            return {key: _string(item, at=f"{at}.{key}") for key, item in raw.items()}
        case Kind.DURATION_MAP, dict():
            return {
                key: _duration(_string(item, at=f"{at}.{key}"), at=f"{at}.{key}")
                for key, item in raw.items()
            }
        case Kind.STRINGS_MAP, dict():
            return {key: _strings(item, at=f"{at}.{key}") for key, item in raw.items()}
        case _:
            raise ConfigError(f"{at}: expected {kind}, got {json_kind(raw)}")


def value_from_flag(kind: Kind, raw: object, *, flag: str, at: str) -> Value:
    """Convert a flag's value to the type `kind`.

    `raw` is a string, a boolean, or a sequence of strings for a repeatable flag.

    Raises:
        ConfigError: The value is invalid. The message names the flag, or `at` for a duration.
    """
    if kind in (Kind.STRINGS, Kind.STRING_MAP):
        assert isinstance(raw, Sequence)
        items = [raw] if isinstance(raw, str) else [str(item) for item in raw]
        if kind is Kind.STRINGS:
            return tuple(items)
        return {key: value for key, _, value in (item.partition(":") for item in items)}
    if isinstance(raw, bool):
        return raw
    text = str(raw)
    match kind:
        case Kind.STRING:
            return text
        case Kind.DURATION:
            return _duration(text, at=at)
        case Kind.BOOLEAN:
            try:
                return parse_bool(text)
            except ValueError as error:
                raise ConfigError(f'invalid boolean value "{text}" for -{flag}: {error}') from None
        case Kind.INTEGER:
            try:
                return int(text)
            except ValueError:
                raise ConfigError(
                    f'invalid value "{text}" for flag -{flag}: expected {kind}'
                ) from None
        case _:
            raise AssertionError(f"no flag is of kind {kind}")


def value_text(value: Value) -> str:
    """Format a setting value for display, without quotes."""
    match value:
        case bool():
            return str(value).lower()
        case float():
            return format_duration(value)
        case tuple():
            return ", ".join(value)
        case dict():
            return ", ".join(f"{key}={value_text(inner)}" for key, inner in value.items())
        case _:
            return str(value)


def _duration(text: str, *, at: str) -> float:
    try:
        return parse_duration(text)
    except ValueError as error:
        raise ConfigError(f'{at}: invalid duration: "{text}": {error}') from None


def _strings(items: object, *, at: str) -> tuple[str, ...]:
    if not isinstance(items, list):
        raise ConfigError(f"{at}: expected {Kind.STRINGS}, got {json_kind(items)}")
    return tuple(_string(item, at=f"{at}[{index}]") for index, item in enumerate(items))


def _string(item: object, *, at: str) -> str:
    if not isinstance(item, str):
        raise ConfigError(f"{at}: expected string, got {json_kind(item)}")
    return item
