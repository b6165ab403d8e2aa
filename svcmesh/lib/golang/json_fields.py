"""Reading decoded JSON objects as Go's programs decode them into structs.

Names are matched without regard to letter case, null is the zero value, of two spellings of a field
the last one counts, and a field that nobody reads is an error. Errors are worded like those of
Consul's API or, for a file, name the whole path of the field.
"""

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, TypeVar

from msgspec import Struct

from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import UINT_MAX, parse_duration
from svcmesh.lib.golang.strings import valid_utf8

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
"""What Consul's API calls that which a file's author knows by another name."""

KEY_CHARS_MAX: Final = 64
"""No field has a longer name; such ones, of any size, are not to be remembered."""

T = TypeVar("T", str, bool, int, float, list[object], dict[str, object])


def json_kind(value: object) -> str:
    """Name the type of a decoded value as JSON calls it."""
    return _KINDS.get(type(value), type(value).__name__)


def is_empty(value: object) -> bool:
    """Whether a value asks for nothing: null, false, zero, or an object of nothing but such."""
    if isinstance(value, dict):
        return all(is_empty(inner) for inner in value.values())
    return not value


def with_marks(value: object) -> object:
    """The value with a mark for each half of a surrogate pair, as in Go: UTF-8 cannot spell it."""
    return json.loads(valid_utf8(json.dumps(value, ensure_ascii=False)))


class FieldError(ConfigError):
    """A field is unknown, of the wrong type or makes no sense; the text names it."""


class DecodeOptions(Struct, frozen=True):
    """Where an object comes from, which decides what it may look like."""

    where: str = ""
    """Path of an object in a file, such as `services[2]`; empty for the body of a request."""
    takes_snake_case: bool = False
    """Whether `tagged_addresses` is `TaggedAddresses`."""
    failed: str = "Request decode failed"
    """What errors about a request begin with."""
    is_strict: bool = True
    """Whether unknown fields are refused; what a later release has kept on disk may have some."""


class JsonFields:
    """The fields of one object. Read those that are known, then `finish`."""

    def __init__(
        self, value: object, form: DecodeOptions = DecodeOptions(), *, at: str = ""
    ) -> None:
        """Begin; `at` is the path of the object below that which the form is of.

        Raises:
            FieldError: It is no object.
        """
        self.form, self._at, self._snake = form, at, form.takes_snake_case
        self._left: dict[str, tuple[str, object]] = {
            _folded(key, self._snake) if len(key) <= KEY_CHARS_MAX else key: (key, inner)
            for key, inner in self._checked(value, dict, "object", "").items()
        }

    def finish(self) -> None:
        """Refuse the fields that nobody has read."""
        for key, _ in self._left.values():
            if not self.form.is_strict:
                return
            if self.form.where:
                path = ".".join(filter(None, (self.form.where, self._at, key)))
                raise FieldError(f"invalid config key {path}")
            raise FieldError(f'{self.form.failed}: json: unknown field "{key}"')

    def refuse(self, features: Mapping[str, tuple[str, ...]]) -> None:
        """Read fields that must be empty, given by the features that are not built; best last.

        Raises:
            FieldError: One asks for something.
        """
        for feature, keys in features.items() if self._left else ():
            if asking := self.asking(*keys):
                advice = ": take it out" if self.form.where else ""
                raise self.error(f"{asking}: {feature} are not built yet{advice}")

    def asking(self, *keys: str) -> str:
        """Read fields, and give the name of one that asks for something; empty when none does."""
        found = [self._left.pop(_folded(key, self._snake), ("", None)) for key in keys]
        return next((key for key, value in found if not is_empty(value)), "")

    def error(self, problem: str) -> FieldError:
        """Make the error for an object that can be read and makes no sense."""
        return FieldError(f"{self.form.where}: {problem}" if self.form.where else problem)

    def skip(self, *keys: str) -> None:
        """Read fields that may be there without effect."""
        self.asking(*keys)

    def has(self, key: str) -> bool:
        """Whether a field is there, be it null; it is left to be read."""
        return _folded(key, self._snake) in self._left

    def is_text(self, key: str) -> bool:
        """Whether a field is there as a string; it is left to be read."""
        return isinstance(self._left.get(_folded(key, self._snake), ("", None))[1], str)

    def has_empty_object(self, key: str) -> bool:
        """Whether a field is there as an object without fields; it is left to be read."""
        return self._left.get(_folded(key, self._snake), ("", None))[1] == {}

    def raw(self, key: str) -> object:
        """A value of any type; None when absent."""
        return self._left.pop(_folded(key, self._snake), ("", None))[1]

    def string(self, key: str) -> str:
        """A string, empty when absent."""
        return self._checked(self.raw(key), str, "string", key)

    def mapping(self, key: str) -> dict[str, object]:
        """An object with whatever is in it, empty when absent."""
        return self._checked(self.raw(key), dict, "object", key)

    def boolean(self, key: str) -> bool:
        """A boolean, false when absent."""
        return self._checked(self.raw(key), bool, "bool", key)

    def integer(self, key: str, *, absent: int = 0) -> int:
        """An integer; `absent` when it is not there."""
        if not self.has(key):
            return absent
        return self._checked(self.raw(key), int, "int", key)

    def unsigned(self, key: str) -> int:
        """A number that has room in 64 bits without a sign, zero when absent."""
        value = self.integer(key)
        if not 0 <= value <= UINT_MAX:
            raise self._wrong(f"number {value}", "uint64", key)
        return value

    def number(self, key: str) -> float:
        """A number, zero when absent."""
        return self._checked(self.raw(key), float, "number", key)

    def numbers(self, key: str) -> tuple[float, ...]:
        """A list of numbers."""
        return tuple(
            self._checked(one, float, "number", key) for one in self._items(key, "numbers")
        )

    def duration_s(self, key: str) -> float:
        """A duration, zero when absent: a text such as `10s`, in a request also nanoseconds."""
        value = self.raw(key)
        if value is None:
            return 0.0
        if type(value) in (int, float) and not self.form.where:
            return self._checked(value, float, "duration", key) / 1e9
        text = self._checked(value, str, 'duration such as "30s"', key)
        try:
            return parse_duration(text)
        except ValueError as error:
            where = self.form.where
            place = f"{where}.{self._path(key)}" if where else self.form.failed
            raise FieldError(f"{place}: {error}") from None

    def strings(self, key: str) -> tuple[str, ...]:
        """A list of strings."""
        return self._strings(self.raw(key), key)

    def given_strings(self, key: str) -> tuple[str, ...] | None:
        """A list of strings; None when absent, which the API tells from an empty one."""
        return self.strings(key) if self._is_given(key) else None

    def given_string(self, key: str) -> str | None:
        """A string; None when absent, which the API tells from an empty one."""
        return self.string(key) if self._is_given(key) else None

    def given_strings_map(self, key: str) -> dict[str, str] | None:
        """An object whose values are strings; None when absent."""
        return self.strings_map(key) if self._is_given(key) else None

    def strings_map(self, key: str) -> dict[str, str]:
        """An object whose values are strings."""
        return {
            name: self._checked(value, str, "string", inner)
            for name, inner, value in self._entries(key)
        }

    def string_lists_map(self, key: str) -> dict[str, tuple[str, ...]]:
        """An object whose values are lists of strings."""
        return {name: self._strings(value, inner) for name, inner, value in self._entries(key)}

    def nested(self, key: str) -> "JsonFields | None":
        """A nested object; None when absent."""
        value = self.raw(key)
        return None if value is None else JsonFields(value, self.form, at=self._path(key))

    def nested_list(self, key: str) -> list["JsonFields | None"]:
        """A list of nested objects."""
        path = self._path(key)
        return [
            None if item is None else JsonFields(item, self.form, at=path)
            for item in self._items(key, "objects")
        ]

    def nested_map(self, key: str) -> "dict[str, JsonFields]":
        """An object whose values are objects."""
        return {
            name: JsonFields(value, self.form, at=self._path(inner))
            for name, inner, value in self._entries(key)
        }

    def _is_given(self, key: str) -> bool:
        """Whether a field is there and not null; null is taken to be read."""
        if self._left.get(_folded(key, self._snake), ("", None))[1] is not None:
            return True
        self.skip(key)
        return False

    def _path(self, key: str) -> str:
        return f"{self._at}.{key}" if self._at else key

    def _entries(self, key: str) -> list[tuple[str, str, object]]:
        """Name, path and value of what an object holds. Go names the field that the object is."""
        given = self.mapping(key)
        is_named = bool(self.form.where)
        return [(name, f"{key}.{name}" if is_named else key, one) for name, one in given.items()]

    def _items(self, key: str, of: str) -> list[object]:
        return self._checked(self.raw(key), list, f"array of {of}", key)

    def _strings(self, value: object, path: str) -> tuple[str, ...]:
        items = self._checked(value, list, "array of strings", path)
        return tuple(self._checked(item, str, "string", path) for item in items)

    def _checked(self, value: object, wanted: type[T], expected: str, path: str) -> T:
        """The value, or the zero value in place of null; `path` begins in this object.

        Raises:
            FieldError: It is of another type than the wanted one; `expected` is its name.
        """
        if type(value) is wanted:
            return value
        if value is None:
            return wanted()
        if type(value) is int and wanted is float:
            return wanted(value)
        got = json_kind(value)
        if isinstance(value, float) and wanted is int:
            # As in Consul's files, not in its requests.
            if self.form.where and value.is_integer():
                return wanted(value)
            got = f"number {value}"
        raise self._wrong(got, expected, path)

    def _wrong(self, got: str, expected: str, path: str) -> FieldError:
        full = self._path(path) if path else self._at
        if self.form.where:
            place = f"{self.form.where}.{full}" if full else self.form.where
            return FieldError(f"{place}: expected {expected}, got {got}")
        target = f"Go struct field .{full}" if full else "Go value"
        return FieldError(
            f"{self.form.failed}: json: cannot unmarshal {got} into {target} of type "
            f"{_GO_TYPES.get(expected, expected)}"
        )


@lru_cache(maxsize=4096)
def _folded(key: str, takes_snake_case: bool) -> str:
    return key.lower().replace("_", "") if takes_snake_case else key.lower()
