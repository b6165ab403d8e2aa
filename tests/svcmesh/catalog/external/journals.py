"""Reads and damages the journal of external records."""

import asyncio

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.external.journal_format import replay_untrusted
from svcmesh.lib.disk.journal import Journal
from tests.svcmesh.catalog.datacenter import SYNC_S, TOMBSTONE_S, Datacenter
from tests.svcmesh.queries.records import query_record


def read(path):
    return replay_untrusted(Journal(path).load())


JOURNAL = "external.journal"


def cut_last_write(directory):
    path = directory / JOURNAL
    path.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[:-1]))


WEB = RecordKey("", Kind.ROUTING, "web")
NODE = NodeRecord("db1", "192.0.2.9", "dc1")
EXPIRED_S = TOMBSTONE_S + 30
JOURNAL_OF_1_2_0 = (
    b"svcmesh journal 1\n"
    b"8016ec4e r5887f8286866932aafc8dc1ea56a8750 mKChcqJkYqlzL3JvdXRpbmcBAc8Bi8/lopgAA"
    b"MQTmaJkYqJkYpGSomRiAZAAAaDCwg==\n"
    b"4a80ddbf vd4e4c34b17daf1f7b3f8556279dffe36 lKlzL3JvdXRpbmcBAQA=\n"
    b"972ef8d8 r754a9f47902e1fdd3f7a1f89fdec7410 mKChcqN3ZWKpYy9yb3V0aW5nAgHPAYvP5aqaA"
    b"ADEFpmjd2Vio3dlYpGSo3dlYgGQAAKgwsI=\n"
    b"24845531 v4b8b060995b503041fe9ff00ca6ad593 lKljL3JvdXRpbmcCAQA=\n"
)
"""The client `c` has the policy `db` from a server, and its own `web`, which reached no peer."""
DAMAGE = {
    "overwritten": lambda lines: [*lines[:2], b"x" + lines[2][1:], *lines[3:]],
    "truncated": lambda lines: lines[:2],
}


async def lose_withdrawals(dc: Datacenter, damage: str) -> None:
    """Stop `s`, and damage the line of its journal that fails a check and deletes a query."""
    catalog, query = dc.running["s"], replace(query_record("q"), token="secret")
    catalog.put_all_external([("db1", NODE), ("db1", ServiceRecord("db", "db")), ("", query)])
    await dc.set("s", "web")
    catalog.put_external("db1", CheckRecord("alive", "alive", "critical"))
    # Stop before the compaction that removes the query's token, so that the earlier lines remain.
    with pytest.MonkeyPatch.context() as patch:
        journal = "svcmesh.catalog.external.journal_writer.TransactionJournal"
        patch.setattr(f"{journal}.drop_old_queries", lambda _: None)
        catalog.delete_external("", Kind.QUERY, query.id)
        await asyncio.sleep(SYNC_S)
        await dc.stop("s")
    path = dc.root / "s" / "external.journal"
    path.write_bytes(b"".join(DAMAGE[damage](path.read_bytes().splitlines(keepends=True))))


def check_statuses(catalog) -> dict[str, str]:
    return {id_: row.record.status for id_, row in catalog.view.node("db1").checks.items()}
