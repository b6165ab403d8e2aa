"""The template functions that read the KV store."""

import base64
from collections.abc import Mapping

from msgspec import Struct

from svcmesh.client.instances import Json
from svcmesh.integrations.templates.dependencies import Dependency, DependencyReader, in_datacenter
from svcmesh.lib.golang.urls import key_path
from svcmesh.net.acl_filtering import keys_permission


class Pair(Struct, frozen=True):
    """A KV entry, with its key relative to the requested prefix."""

    key: str
    value: str


class KeyFunctions:
    def __init__(self, reader: DependencyReader) -> None:
        self._reader = reader

    def key(self, name: str, default: str | None = None, dc: str = "") -> str:
        path = key_path(name.removeprefix("/"))
        if found := self._reader.read(Dependency(path, in_datacenter(dc))):
            return _value(found[0])
        if default is None and not self._reader.missing:
            raise LookupError(f"key {name} does not exist and has no default")
        return default or ""

    def tree(self, prefix: str, dc: str = "") -> list[Pair]:
        start = f"{prefix.strip('/')}/" if prefix.strip("/") else ""
        query = ("recurse", ""), ("exact", ""), *in_datacenter(dc)
        found = self._reader.read(Dependency(key_path(start), query, keys_permission(start))) or []
        pairs = [Pair(one["Key"].removeprefix(start), _value(one)) for one in found]
        return [one for one in pairs if one.key and not one.key.endswith("/")]

    def ls(self, prefix: str, dc: str = "") -> list[Pair]:
        return [one for one in self.tree(prefix, dc) if "/" not in one.key]


def _value(pair: Mapping[str, Json]) -> str:
    """Decode an entry's value so that bytes that are not UTF-8 reach the file unchanged."""
    return base64.b64decode(pair["Value"] or "").decode(errors="surrogateescape")
