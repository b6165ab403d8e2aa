"""The base class of config entries. `config_entries.py` lists the kinds."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, ClassVar, Final, Self

import msgspec
from msgspec import Struct

from svcmesh.lib.filters.schema import Number, Read, Schema, Text, ValueMap
from svcmesh.lib.golang.json_fields import JsonFields


class EntryAccess(Enum):
    """The ACL rule that protects a kind of config entry."""

    SERVICE = auto()
    """`service:read` or `service:write` on the entry's name."""
    INTENTIONS = auto()
    """`intentions = "read"` or `"write"` on the entry's name."""
    MESH = auto()
    """`mesh:write` to write. Any token can read."""


class EntryDefinition(Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """A validated config entry. Each kind is a subclass, whose fields all have defaults.

    Fields are stored, and returned by the API, under their names in Pascal case. Fields that have
    their default value are omitted.
    """

    KIND: ClassVar[str]
    ACCESS: ClassVar[EntryAccess]
    SELECTORS: ClassVar[Schema] = {}
    """The fields that `?filter=` can select, in addition to `COMMON_SELECTORS`."""
    FIXED_NAME: ClassVar[str] = ""
    """If set, the only entry of this kind has this name, whatever name is given."""
    STORED_IF_EMPTY: ClassVar[Mapping[str, object]] = {}
    """Fields that are stored even if they are empty, with their empty values."""
    SHOWN_IF_EMPTY: ClassVar[Mapping[str, object]] = {}
    """Further fields that the API always returns, as Consul does. Terraform depends on them."""

    name: str = ""
    meta: dict[str, str] = {}

    @classmethod
    def parse(cls, fields: JsonFields) -> Self:
        """Read the fields of this kind, except `Name` and `Meta`, or raise `FieldError`."""
        raise NotImplementedError

    def stored_fields(self) -> dict[str, Any]:
        """Return the fields other than the name, in the JSON form of the HTTP API."""
        fields = {**self.STORED_IF_EMPTY, **msgspec.to_builtins(self, builtin_types=(bytes,))}
        fields.pop("Name", None)
        return fields


def field_getter(name: str, absent: object) -> Read:
    """Return a function that reads a field from the JSON form of an entry, for a selector."""
    return lambda entry: entry.get(name, absent)


def text_selectors(*names: str) -> Schema:
    return {name: Text(field_getter(name, "")) for name in names}


COMMON_SELECTORS: Final[Schema] = {
    **text_selectors("Kind", "Name"),
    "Meta": ValueMap(field_getter("Meta", {}), Text()),
    **{name: Number(field_getter(name, 0)) for name in ("CreateIndex", "ModifyIndex")},
}
