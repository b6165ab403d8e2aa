"""What can be selected in a row of some kind, and how it is read there.

A schema gives each selectable name a field. A field reads its value from the row, or from the value
of the field that it is inside of; fields of a kind accept the operators of that kind:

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

# Any: what a field reads from depends on where in which schema it stands. Whoever writes a schema
# pairs the two; the rows of one schema are all of one type.
Read = Callable[[Any], Any]


def itself(value: Any) -> Any:  # noqa: ANN401 - as above
    """The value of a map's entry, which is read from nothing but itself."""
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
    of: "Field"
    """What the map has under every key; it reads from the entry's value."""
    keys: Callable[[Any], Iterable[str]] | None = None
    """Those that the map is said to have; None: all."""


class Group(Struct, frozen=True):
    fields: "Schema"
    read: Read = itself


class GroupList(Struct, frozen=True):
    read: Callable[[Any], Iterable[Any]]
    fields: "Schema"


Field = Text | Number | Flag | TextList | ValueMap | Group | GroupList

Schema = Mapping[str, Field]
