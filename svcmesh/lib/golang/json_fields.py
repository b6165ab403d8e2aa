"""Reads the fields of parsed JSON objects with the semantics of Go's struct decoding.

Names are case-insensitive, null means the zero value, the last of two spellings of a field wins,
and an unread field is an error. Errors in request bodies use Consul's wording. Errors in files give
the field's full path.
"""

import json
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final

from msgspec import Struct

from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import UINT_MAX, parse_duration
from svcmesh.lib.golang.strings import valid_utf8
from svcmesh.lib.phrases import shorten

_KINDS: Final[dict[type, str]] = {
    str: "string",
    bool: "bool",
    int: "number",
    float: "number",
    list: "array",
    dict: "object",
    type(None): "null",
}
_GO_TYPES: Final = {
    "array of strings": "[]string",
    "array of objects": "[]struct",
    "number": "float64",
    "object": "struct",
}
"""Go type names for API errors, keyed by the type names used in configuration file errors."""

_WORD_START: Final = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")

KEY_CHARS_MAX: Final = 64
"""Longer keys cannot name a field, so they are not normalized or cached."""


def json_kind(value: object) -> str:
    """Return the JSON name of a parsed value's type."""
    return _KINDS.get(type(value), type(value).__name__)


def is_empty(value: object) -> bool:
    """Return whether a value is null, false, zero, empty, or an object of only such values."""
    if isinstance(value, dict):
        return all(is_empty(inner) for inner in value.values())
    return not value


def replace_lone_surrogates(value: object) -> object:
    """Replace unpaired surrogates in a JSON value with U+FFFD, as Go does."""
    return json.loads(valid_utf8(json.dumps(value, ensure_ascii=False)))


class FieldError(ConfigError):
    """A JSON field is unknown, has the wrong type or has an invalid value."""


class DecodeOptions(Struct, frozen=True):
    """Options that control how `JsonFields` matches names and words its errors."""

    where: str = ""
    """Path of an object in a file, such as `services[2]`; empty for the body of a request."""
    accepts_snake_case: bool = False
    """Whether `tagged_addresses` is accepted for `TaggedAddresses`."""
    failed: str = "Request decode failed"
    """The prefix of error messages about a request body."""
    is_strict: bool = True
    """Whether to reject unknown fields. Files written by a newer version may contain some."""
    is_lossless: bool = False
    """Whether to reject unknown fields that are not empty, even if `is_strict` is False.

    This is for importing Consul's stored data, which includes many unset fields.
    """
    on_discard: Callable[[str], None] | None = None
    """Called with a description of each value that is ignored because another one overrides it."""


class JsonFields:
    """Typed access to the fields of a JSON object.

    Reading a field consumes it. Read all known fields, then call `finish` to reject the rest.
    """

    def __init__(
        self, value: object, options: DecodeOptions = DecodeOptions(), *, at: str = ""
    ) -> None:
        """Wrap a parsed JSON object. `at` is its path within the top-level object.

        Raises:
            FieldError: `value` is neither an object nor null.
        """
        self.options, self._at, self._snake = options, at, options.accepts_snake_case
        self._known: list[str] = []
        """The fields that the reader has asked for, to suggest one for a misspelled key."""
        given = self._checked(value, dict, "object", "")
        self._unread: dict[str, tuple[str, object]] = {
            _normalize_key(key, self._snake) if len(key) <= KEY_CHARS_MAX else key: (key, inner)
            for key, inner in given.items()
        }
        if options.on_discard is not None and len(self._unread) < len(given):
            used = dict(self._unread.values())
            for key in given:
                if key not in used and not is_empty(given[key]):
                    self.discard(f'"{key}" appears again in another spelling')

    @property
    def is_finished(self) -> bool:
        """Whether every field that is present has been read."""
        return not self._unread

    def finish(self, *, misplaced: Mapping[str, str] | None = None) -> None:
        """Reject the fields that have not been read, as unknown.

        If decoding is not strict, they are ignored, except for nonempty ones with `is_lossless`.
        `misplaced` maps keys that belong in a nested block to the path that the error suggests.

        Raises:
            FieldError: A field is rejected.
        """
        for key, value in self._unread.values():
            if not self.options.is_strict:
                if self.options.is_lossless and not is_empty(value):
                    raise self.error(f"{self._path(key)}: this field is not supported")
                continue
            if self.options.where:
                path = ".".join(filter(None, (self.options.where, self._at, key)))
                raise FieldError(
                    f"invalid config key {path}{self._suggestion(key, misplaced or {})}"
                )
            raise FieldError(f'{self.options.failed}: json: unknown field "{shorten(key)}"')

    def _suggestion(self, key: str, misplaced: Mapping[str, str]) -> str:
        from difflib import get_close_matches  # rarely needed

        if key.lower() in misplaced:
            return f" (did you mean {misplaced[key.lower()]}?)"
        known = [_WORD_START.sub("_", name).lower() for name in self._known]
        close = get_close_matches(key.lower(), known, n=1, cutoff=0.7)
        return f" (did you mean {close[0]}?)" if close and self._snake else ""

    def reject_unsupported(self, features: Mapping[str, tuple[str, ...]]) -> None:
        """Consume the fields of unsupported features, and check that they are empty.

        `features` maps each feature's name to its fields. Call this after reading the other fields.

        Raises:
            FieldError: One of the fields is not empty.
        """
        for feature, keys in features.items() if self._unread else ():
            if field_name := self.first_nonempty(*keys):
                advice = ": remove this field" if self.options.where else ""
                raise self.error(f"{field_name}: {feature} are not supported{advice}")

    def first_nonempty(self, *keys: str) -> str:
        """Consume the given fields. Return the name of the first nonempty one, or ""."""
        if not self._unread:
            return ""
        found = [self._unread.pop(_normalize_key(key, self._snake), ("", None)) for key in keys]
        return next((key for key, value in found if not is_empty(value)), "")

    def error(self, problem: str) -> FieldError:
        """Return a `FieldError` for `problem`, prefixed with `options.where` if that is set."""
        return FieldError(f"{self.options.where}: {problem}" if self.options.where else problem)

    def discard(self, problem: str) -> None:
        """Report to `options.on_discard` that a value is ignored because of `problem`."""
        if self.options.on_discard is not None:
            self.options.on_discard(problem)

    def skip(self, *keys: str) -> None:
        """Consume the given fields and ignore their values."""
        self.first_nonempty(*keys)

    def has(self, key: str) -> bool:
        """Return whether an unread field is present, even if it is null, without consuming it."""
        self._known.append(key)
        return _normalize_key(key, self._snake) in self._unread

    def is_string(self, key: str) -> bool:
        """Return whether an unread field is a string, without consuming it."""
        return isinstance(self._unread.get(_normalize_key(key, self._snake), ("", None))[1], str)

    def has_empty_object(self, key: str) -> bool:
        """Return whether an unread field is `{}`, without consuming it."""
        return self._unread.get(_normalize_key(key, self._snake), ("", None))[1] == {}

    def raw(self, key: str) -> object:
        """Read a field of any type. Return None if it is absent."""
        self._known.append(key)
        return self._unread.pop(_normalize_key(key, self._snake), ("", None))[1]

    def string(self, key: str) -> str:
        """Read a string field. Return "" if it is absent."""
        return self._checked(self.raw(key), str, "string", key)

    def mapping(self, key: str) -> dict[str, object]:
        """Read an object field without validating its content. Return {} if it is absent."""
        return self._checked(self.raw(key), dict, "object", key)

    def boolean(self, key: str) -> bool:
        """Read a boolean field. Return False if it is absent."""
        return self._checked(self.raw(key), bool, "bool", key)

    def integer(self, key: str, *, absent: int = 0) -> int:
        """Read an integer field. Return `absent` if it is missing, and 0 if it is null."""
        if not self.has(key):
            return absent
        return self._checked(self.raw(key), int, "int", key)

    def integers(self, key: str) -> tuple[int, ...]:
        """Read a field that is an array of integers."""
        return tuple(self._checked(item, int, "int", key) for item in self._items(key, "integers"))

    def unsigned(self, key: str) -> int:
        """Read an unsigned 64-bit integer field. Return 0 if it is absent."""
        value = self.integer(key)
        if not 0 <= value <= UINT_MAX:
            raise self._type_error(f"number {value}", "uint64", key)
        return value

    def number(self, key: str) -> float:
        """Read a numeric field. Return 0 if it is absent."""
        return self._checked(self.raw(key), float, "number", key)

    def numbers(self, key: str) -> tuple[float, ...]:
        """Read a field that is an array of numbers."""
        return tuple(
            self._checked(item, float, "number", key) for item in self._items(key, "numbers")
        )

    def duration_s(self, key: str) -> float:
        """Read a duration field, in seconds. Return 0 if it is absent.

        The value is a string such as `10s`. Request bodies may also give a number of nanoseconds.
        """
        value = self.raw(key)
        if value is None:
            return 0.0
        if type(value) in (int, float) and not self.options.where:
            return self._checked(value, float, "duration", key) / 1e9
        text = self._checked(value, str, 'duration such as "30s"', key)
        try:
            return parse_duration(text)
        except ValueError as error:
            where = self.options.where
            place = f"{where}.{self._path(key)}" if where else self.options.failed
            raise FieldError(f"{place}: {error}") from None

    def strings(self, key: str) -> tuple[str, ...]:
        """Read a field that is an array of strings."""
        return self._strings(self.raw(key), key)

    def optional_strings(self, key: str) -> tuple[str, ...] | None:
        """Read an array of strings. Return None if the field is absent or null."""
        return self.strings(key) if self.is_given(key) else None

    def optional_string(self, key: str) -> str | None:
        """Read a string field. Return None if it is absent or null."""
        return self.string(key) if self.is_given(key) else None

    def optional_strings_map(self, key: str) -> dict[str, str] | None:
        """Read an object with string values. Return None if the field is absent or null."""
        return self.strings_map(key) if self.is_given(key) else None

    def strings_map(self, key: str) -> dict[str, str]:
        """Read a field that is an object with string values."""
        return {
            name: self._checked(value, str, "string", inner)
            for name, inner, value in self._entries(key)
        }

    def string_lists_map(self, key: str) -> dict[str, tuple[str, ...]]:
        """Read a field that is an object whose values are arrays of strings."""
        return {name: self._strings(value, inner) for name, inner, value in self._entries(key)}

    def nested(self, key: str) -> JsonFields | None:
        """Read a nested object. Return None if the field is absent or null."""
        value = self.raw(key)
        return None if value is None else JsonFields(value, self.options, at=self._path(key))

    def nested_list(self, key: str) -> list[JsonFields | None]:
        """Read a field that is an array of objects. Null elements are returned as None."""
        path = self._path(key)
        return [
            None if item is None else JsonFields(item, self.options, at=path)
            for item in self._items(key, "objects")
        ]

    def nested_map(self, key: str) -> dict[str, JsonFields]:
        """Read a field that is an object whose values are objects."""
        return {
            name: JsonFields(value, self.options, at=self._path(inner))
            for name, inner, value in self._entries(key)
        }

    def is_given(self, key: str) -> bool:
        """Return whether a field is present and not null. A null field is consumed."""
        if self._unread.get(_normalize_key(key, self._snake), ("", None))[1] is not None:
            return True
        self.skip(key)
        return False

    def _path(self, key: str) -> str:
        return f"{self._at}.{key}" if self._at else key

    def _entries(self, key: str) -> list[tuple[str, str, object]]:
        """Read an object field. Return the name, error path and value of each entry.

        For request bodies, the error path is only `key`, as in Go's messages.
        """
        given = self.mapping(key)
        is_named = bool(self.options.where)
        return [
            (name, f"{key}.{name}" if is_named else key, value) for name, value in given.items()
        ]

    def _items(self, key: str, of: str) -> list[object]:
        return self._checked(self.raw(key), list, f"array of {of}", key)

    def _strings(self, value: object, path: str) -> tuple[str, ...]:
        items = self._checked(value, list, "array of strings", path)
        return tuple(self._checked(item, str, "string", path) for item in items)

    def _checked[T: (str, bool, int, float, list[object], dict[str, object])](
        self, value: object, wanted: type[T], expected: str, path: str
    ) -> T:
        """Check the type of `value` and return it, or the zero value if it is null.

        `path` is relative to this object, and `expected` names the type in error messages.

        Raises:
            FieldError: The value has the wrong type.
        """
        if type(value) is wanted:
            return value
        if value is None:
            return wanted()
        if type(value) is int and wanted is float:
            return wanted(value)
        got = json_kind(value)
        if isinstance(value, float) and wanted is int:
            # Consul accepts 1.0 as an integer in configuration files, but not in requests.
            if self.options.where and value.is_integer():
                return wanted(value)
            got = f"number {value}"
        raise self._type_error(got, expected, path)

    def _type_error(self, got: str, expected: str, path: str) -> FieldError:
        full = self._path(path) if path else self._at
        if self.options.where:
            place = f"{self.options.where}.{full}" if full else self.options.where
            return FieldError(f"{place}: expected {expected}, got {got}")
        target = f"Go struct field .{full}" if full else "Go value"
        return FieldError(
            f"{self.options.failed}: json: cannot unmarshal {got} into {target} of type "
            f"{_GO_TYPES.get(expected, expected)}"
        )


@lru_cache(maxsize=4096)
def _normalize_key(key: str, accepts_snake_case: bool) -> str:
    return key.lower().replace("_", "") if accepts_snake_case else key.lower()
