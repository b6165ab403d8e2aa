"""Schemas that describe which fields of a row a filter can select, and how to read them.

A schema maps each selectable name to a field. A field reads its value from the row, or from the
value of its parent field. Each field type supports these operators:

| field | operators | selects inside |
| --- | --- | --- |
| Text | == != in contains matches | |
| Number, Flag | == != | |
| TextList | in contains, is empty | |
| ValueMap | in contains (its keys), is empty | the value of any key |
| Group | none | its fields |
| GroupList | is empty | the fields of any of its elements |
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from msgspec import Struct

# Any: the input type depends on the field's position in its schema, and the schema's author must
# match the two. All rows of one schema have the same type.
Read = Callable[[Any], Any]


def itself(value: Any) -> Any:  # noqa: ANN401 - as above
    """Return `value` unchanged. This is the default reader, used for map values."""
    return value


class Text(Struct, frozen=True):
    read: Callable[[Any], str] = itself


class Number(Struct, frozen=True):
    read: Callable[[Any], int] = itself


class Flag(Struct, frozen=True):
    read: Callable[[Any], bool] = itself


class TextList(Struct, frozen=True):
    read: Callable[[Any], Sequence[str]]


class ValueMap(Struct, frozen=True):
    read: Callable[[Any], Mapping[str, Any]]
    of: Field
    """The field type of the map's values. Its reader receives the entry's value."""
    keys: Callable[[Any], Iterable[str]] | None = None
    """Returns the keys that `in` and `is empty` operate on. None uses all keys of the map."""


class Group(Struct, frozen=True):
    fields: Schema
    read: Read = itself


class GroupList(Struct, frozen=True):
    read: Callable[[Any], Iterable[Any]]
    fields: Schema


Field = Text | Number | Flag | TextList | ValueMap | Group | GroupList

Schema = Mapping[str, Field]
