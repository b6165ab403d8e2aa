"""KV folder listings (`?folder`) and key history (`?history`)."""

import base64

import pytest

from svcmesh.store.state import encode_command, folders
from svcmesh.store.state.commands import KvSet
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent


def write(agent: FakeAgent, key: str, value: bytes) -> None:
    """Write a key with a timestamp and token accessor ID, as a current leader does."""
    state = agent.store.state
    index = state.index + 1
    command = encode_command(KvSet(key, value, 7), wall_ms=1000 * index, accessor="ci")
    state.apply(index, command)


async def test_folder_lists_keys_and_subfolder_counts(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(folders, "COUNTED_MAX", 2)
    for key in ("app/db", "app/web/a", "app/web/b", "app/web/c", "app/x", "other"):
        write(agent, key, bytes(1000))
    db, web, x = (await client.get("/v1/kv/app/?folder")).json
    assert db == {
        "Key": "app/db", "Preview": base64.b64encode(bytes(160)).decode(), "Size": 1000,
        "Flags": 7, "Session": "", "ModifyIndex": 1,
        "ChangedAt": "1970-01-01T00:00:01.000Z", "ChangedBy": "ci",
    }  # fmt: skip
    assert (web["Key"], web["Keys"]) == ("app/web/", 2)
    assert x["Key"] == "app/x"


async def test_key_history_ends_with_the_oldest_retained_value(
    client: Client, agent: FakeAgent
) -> None:
    write(agent, "k", b"1")
    agent.store.state.keys.reset_history(index=1)
    write(agent, "k", b"2")
    await client.call("DELETE", "/v1/kv/k")
    found = (await client.get("/v1/kv/k?history")).json
    assert [
        (revision["Index"], revision["Deleted"], revision.get("Value")) for revision in found
    ] == [
        (3, True, None),
        (2, False, base64.b64encode(b"2").decode()),
        (1, False, base64.b64encode(b"1").decode()),
    ]
    assert [revision["ChangedBy"] for revision in found] == ["", "ci", "ci"]
