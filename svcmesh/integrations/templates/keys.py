"""The template functions that read the KV store.

Each watched key holds a connection to the agent and one of the agent's RPC calls, which are both
limited. A template with many keys therefore watches their prefixes instead.
"""

import base64
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from svcmesh.client.instances import Json
from svcmesh.integrations.templates.dependencies import Dependency, DependencyReader, in_datacenter
from svcmesh.lib.golang.urls import key_path, typed_key
from svcmesh.net.acl_filtering import keys_permission

SINGLE_KEYS_MAX: Final = 150
"""After this many requests, a template reads further keys from their top-level directories."""
REQUESTS_MAX: Final = 1000
"""After this many requests, a template reads further keys from a listing of the whole store."""
_RECURSE: Final = ("recurse", ""), ("exact", "")


class Pair(Struct, frozen=True):
    """A KV entry, with its key relative to the requested prefix."""

    key: str
    value: str


class KeyFunctions:
    def __init__(self, reader: DependencyReader) -> None:
        self._reader = reader

    def key(self, name: str, default: str | None = None, dc: str = "") -> str:
        if entry := self._entry(typed_key(name), dc):
            return _value(entry)
        if default is None and not self._reader.missing:
            raise LookupError(f"key {name} does not exist and has no default")
        return default or ""

    def tree(self, prefix: str, dc: str = "") -> list[Pair]:
        start = f"{prefix.strip('/')}/" if prefix.strip("/") else ""
        query = _RECURSE + in_datacenter(dc)
        found = self._reader.read(Dependency(key_path(start), query, keys_permission(start))) or []
        pairs = [Pair(one["Key"].removeprefix(start), _value(one)) for one in found]
        return [one for one in pairs if one.key and not one.key.endswith("/")]

    def ls(self, prefix: str, dc: str = "") -> list[Pair]:
        return [one for one in self.tree(prefix, dc) if "/" not in one.key]

    def _entry(self, key: str, dc: str) -> Json:
        """Return the entry of a key, or None if it does not exist or has not been fetched."""
        if (prefix := self._prefix_to_watch(key)) is not None:
            query = _RECURSE + in_datacenter(dc)
            listing = self._reader.read(Dependency(key_path(prefix), query, is_key_listing=True))
            if listing is None:
                return None
            if key in listing.entries or listing.is_complete:
                return listing.entries.get(key)
            # Only a request for the key itself tells a hidden key from a missing one.
        found = self._reader.read(Dependency(key_path(key), in_datacenter(dc)))
        return found[0] if found else None

    def _prefix_to_watch(self, key: str) -> str | None:
        directory, slash, _ = key.partition("/")
        if len(self._reader.used) >= REQUESTS_MAX:
            return ""
        return f"{directory}/" if slash and len(self._reader.used) >= SINGLE_KEYS_MAX else None


def _value(pair: Mapping[str, Json]) -> str:
    """Decode an entry's value so that bytes that are not UTF-8 reach the file unchanged."""
    return base64.b64decode(pair["Value"] or "").decode(errors="surrogateescape")
