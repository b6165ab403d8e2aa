"""Detection of changed KV entries, against a fake of Consul's KV API."""

from base64 import b64encode
from typing import Any
from urllib.parse import unquote

import pytest

from svcmesh.migration.cutover.consul import ReadResult
from svcmesh.migration.cutover.keys import Changes, find_changes
from svcmesh.net.http.encoding import replace_surrogates


class Store:
    """A fake KV store with the `get` method of `ConsulCluster`."""

    def __init__(self, names: list[str]) -> None:
        self.index = 0
        self.keys: dict[str, int] = {}
        self.changed: dict[str, int] = {}
        """The index of each key's last change, including deleted keys."""
        self.read = 0
        """The number of values that were read."""
        for name in names:
            self.put(name)

    def put(self, name: str) -> None:
        self.index += 1
        self.keys[name] = self.changed[name] = self.index

    def delete(self, name: str) -> None:
        self.index += 1
        del self.keys[name]
        self.changed[name] = self.index

    async def get(self, path: str, *flags: str, at: str = "") -> ReadResult:
        assert at == "leader"
        assert "stale" in flags
        prefix = unquote(path.removeprefix("/v1/kv/"), errors="surrogateescape")
        *parents, last = prefix.split("/")
        assert {"", ".", ".."}.isdisjoint([*parents, last or "name"]), "Consul redirects this path"
        assert replace_surrogates(prefix).isprintable(), "Consul rejects this path"
        if "keys" not in flags and "recurse" not in flags:
            found = [prefix] if prefix in self.keys else []
        else:
            found = sorted(key for key in self.keys if key.startswith(prefix))
        below = [at for key, at in self.changed.items() if key.startswith(prefix)]
        index = max(below, default=self.index)
        if not found:
            return ReadResult(None, index)
        if "separator=/" in flags:
            return ReadResult(["a few names"], index)
        if "keys" in flags:
            return ReadResult([replace_surrogates(key) for key in found], index)
        self.read += len(found)
        return ReadResult([self._entry(key) for key in found], index)

    def _entry(self, key: str) -> dict[str, Any]:
        value = b64encode(f"{replace_surrogates(key)}{self.keys[key]}".encode()).decode()
        indexes = {"CreateIndex": 1, "ModifyIndex": self.keys[key]}
        return {
            "Key": replace_surrogates(key),
            "Value": value,
            "Flags": 7,
            "LockIndex": 0,
            **indexes,
        }


async def changes(store: Store, copied: dict[str, int], since: int) -> Changes:
    return await find_changes(store, copied, since, at="leader")


NAMES = [f"config/team-{n % 8}/setting-{n}" for n in range(3000)] + ["config", "config/", "ä b?"]


async def test_changes_are_found_without_reading_most_values():
    store = Store(NAMES)
    copied, since = dict(store.keys), store.index
    store.put("config/team-3/setting-3")
    store.put("config")
    store.put("new")
    store.delete("config/team-5/setting-5")
    found = await changes(store, copied, since)
    assert sorted(row[0] for row in found.written) == ["config", "config/team-3/setting-3", "new"]
    assert found.written[0][1:3] == (f"{found.written[0][0]}{found.written[0][6]}".encode(), 7)
    assert found.deleted == ["config/team-5/setting-5"]
    assert found.index == store.index
    assert store.read < 1000


async def test_no_values_are_read_if_nothing_changed():
    store = Store(NAMES)
    found = await changes(store, dict(store.keys), store.index)
    assert (found.written, found.deleted, store.read) == ([], [], 0)


async def test_invalid_utf_8_names_that_look_alike_are_distinguished():
    alike = ["caf\udce8", "caf\udce9", "caf\ufffd", "\udcff\udcfe/x"]
    store = Store([*NAMES, *alike])
    copied, since = dict(store.keys), store.index
    assert len(await changes(store, copied, since)) == 0
    store.put("caf\udce9")
    store.put("caf\udcea")
    store.put("new\udce2\udc82")
    store.delete("caf\udce8")
    store.delete("\udcff\udcfe/x")
    found = await changes(store, copied, since)
    assert sorted(row[0] for row in found.written) == ["caf\udce9", "caf\udcea", "new\udce2\udc82"]
    assert sorted(found.deleted) == ["caf\udce8", "\udcff\udcfe/x"]


async def test_empty_store_reports_all_copied_keys_as_deleted():
    store = Store(["a"])
    store.delete("a")
    assert (await changes(store, {"a": 1}, 1)).deleted == ["a"]


@pytest.mark.parametrize(
    "names",
    [
        ["repo/.env", "repo/.gitignore"],
        [".a", ".b"],
        ["urls/http://a"],
        ["/a", "/b"],
        ["a/../b"],
        ["a\tb"],
        [*(f"repo/{n}" for n in range(600)), "repo/.env", "repo/.gitignore"],
    ],
)
async def test_keys_are_found_if_their_common_prefix_does_not_fit_in_a_url(
    names: list[str],
) -> None:
    found = await changes(Store(names), {}, 0)
    assert sorted(row[0] for row in found.written) == sorted(names)
