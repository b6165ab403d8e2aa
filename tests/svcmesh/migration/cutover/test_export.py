"""The export of KV entries for a rollback."""

import json
from io import BytesIO
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.acl.records import Policy, Token, encode_record
from svcmesh.catalog.view.index_range import NEW_FIRST_MAX
from svcmesh.config import load_config
from svcmesh.errors import SvcmeshError
from svcmesh.migration.cutover.consul import ConsulError
from svcmesh.migration.cutover.export import KeyPreExport, Span, export_rest
from svcmesh.migration.cutover.rollback_records import RollbackRecords, Voter
from svcmesh.migration.snapshot import writing
from svcmesh.migration.snapshot.stream import read_untrusted
from svcmesh.store.state import Row, encode_command
from svcmesh.store.state.commands import AclSet
from svcmesh.store.state.machine import StoreState

KEYS = st.dictionaries(st.text("ab", max_size=3), st.tuples(st.binary(max_size=3), st.just(0)))


def rows(keys: dict[str, tuple[bytes, int]]) -> list[Row]:
    return [(key, value, 0, 0, "", 1, index) for key, (value, index) in sorted(keys.items())]


@given(KEYS, KEYS, st.sets(st.text("ab", max_size=3)))
def test_pre_export_plus_changes_contain_each_key_once(
    before: dict[str, tuple[bytes, int]],
    written: dict[str, tuple[bytes, int]],
    deleted: set[str],
) -> None:
    now = before | {key: (value, 9) for key, (value, _) in written.items()}
    now = {key: one for key, one in now.items() if key not in deleted}
    pre_export, gone = KeyPreExport(), list[Span]()
    staged = b"".join(pre_export.pack(rows(before)))
    changed = b"".join(pre_export.pack_changed(rows(now), gone))
    for start, end in sorted(gone, reverse=True):
        staged = staged[:start] + staged[end:]
    header, *found = read_untrusted(BytesIO(writing.header(1) + changed + staged))
    assert header.value == {b"LastIndex": 1}
    assert sorted((one.value[b"Key"].decode(), one.value[b"Value"] or b"") for one in found) == [
        (key, value) for key, (value, _) in sorted(now.items())
    ]


async def test_token_that_cannot_read_everything_is_rejected() -> None:
    """The API would filter sessions out of its listings, and the rollback would lose them."""
    store = StoreState()
    records = (
        Policy("p", "p", text='acl = "write" key_prefix "" { policy = "read" }'),
        Token("a", "secret", policies=("p",)),
    )
    for index, record in enumerate(records, start=1):
        body = [encode_record(record), 0]
        store.apply(index, encode_command(AclSet(*body), wall_ms=1))
    config = load_config({"dev": True, "hcl": ["acl { enabled = true }"]}, [])
    agent: Any = SimpleNamespace(
        server=SimpleNamespace(state=store), config=lambda: config, read=None
    )
    with pytest.raises(ConsulError, match="not allowed to read every node"):
        await export_rest(agent, RollbackRecords(1, (), ()), "secret", KeyPreExport())


async def test_catalog_field_that_the_oldest_consul_server_lacks_is_rejected() -> None:
    service = {"ID": "web", "Service": "web", "SocketPath": "/a", "Locality": {"Region": "eu"}}
    nodes = [{"Node": "db", "Address": "192.0.2.1", "Services": [service]}]

    async def read(path: str, _: str) -> SimpleNamespace:
        return SimpleNamespace(body=json.dumps(nodes if path.endswith("/nodes") else []))

    config = load_config({"dev": True}, [])
    agent: Any = SimpleNamespace(
        server=SimpleNamespace(state=StoreState()), config=lambda: config, read=read
    )
    voters = Voter("a", "1", "a:8300", "1.17.0"), Voter("b", "2", "b:8300", "1.16.2")
    with pytest.raises(SvcmeshError) as caught:
        await export_rest(agent, RollbackRecords(1, voters, ()), "", KeyPreExport())
    assert str(caught.value).splitlines()[1:] == [
        "node 'db': service 'web': Locality is not supported before Consul 1.17, and this is 1.16.2"
    ]


async def test_consul_continues_above_every_agents_index_but_within_32_bits():
    async def read(*_):
        return SimpleNamespace(body="[]")

    consensus = SimpleNamespace(
        wait_until_readable=AsyncMock(), on_loop=SimpleNamespace(chunks=list)
    )
    server = SimpleNamespace(state=StoreState(), consensus=consensus)
    config, catalog = load_config({"dev": True}, []), SimpleNamespace(view=SimpleNamespace(index=7))
    agent = SimpleNamespace(server=server, config=lambda: config, read=read, catalog=catalog)
    exported = await export_rest(agent, RollbackRecords(1, (), ()), "", KeyPreExport())
    exported.file.close()
    assert 2 * NEW_FIRST_MAX < exported.index <= 2**30
