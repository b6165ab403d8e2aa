"""The fields that `?filter=` can select in each kind of config entry, as the API returns it."""

from collections.abc import Mapping
from typing import Any, Final

from svcmesh.lib.filters.schema import Group, GroupList, Number, Read, Schema, Text, ValueMap
from svcmesh.services.definitions.config_entries import DEFAULTS, INTENTIONS, PROXY


def _field(name: str, absent: object) -> Read:
    return lambda entry: entry.get(name, absent)


def _texts(*names: str) -> Schema:
    return {name: Text(_field(name, "")) for name in names}


def _config_as_text(entry: Mapping[str, Any]) -> dict[str, str]:
    return {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in entry.get("Config", {}).items()
    }


_COMMON: Final[Schema] = {
    **_texts("Kind", "Name"),
    "Meta": ValueMap(_field("Meta", {}), Text()),
    **{name: Number(_field(name, 0)) for name in ("CreateIndex", "ModifyIndex")},
}
_MODES: Final[Schema] = {
    **_texts("Mode", "MutualTLSMode"),
    "MeshGateway": Group(_texts("Mode"), _field("MeshGateway", {})),
}
_SOURCE: Final[Schema] = {
    **_texts("Name", "Action", "Description", "Type"),
    "Precedence": Number(_field("Precedence", 0)),
}

SELECTORS: Final[Mapping[str, Schema]] = {
    DEFAULTS: {**_COMMON, **_MODES, **_texts("Protocol")},
    PROXY: {**_COMMON, **_MODES, "Config": ValueMap(_config_as_text, Text())},
    INTENTIONS: {**_COMMON, "Sources": GroupList(_field("Sources", ()), _SOURCE)},
}
