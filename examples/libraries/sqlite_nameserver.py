"""Answer DNS queries from an SQLite table. Usage: sqlite_nameserver.py DATABASE PORT"""

import asyncio
import contextlib
import sqlite3
import sys
from random import Random

import dnsserver as dns

SCHEMA = """
PRAGMA journal_mode = WAL;  -- Lookups must not block, so they must not wait for a writer.
CREATE TABLE IF NOT EXISTS instances (
    service TEXT COLLATE NOCASE, node TEXT COLLATE NOCASE, address TEXT, port INTEGER
);
"""


class SqliteDirectory(dns.DirectoryFeatures):
    datacenter, is_ready, others = "dc1", True, dns.NoRemoteDirectory()

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database, self._rng = database, Random()

    def service(self, name: str, tag: str | None) -> dns.ServicePool:
        select = "SELECT node, address, port FROM instances WHERE service = ?"
        instances = [
            dns.ServiceAnswer(dns.NodeAnswer(node, address), name, address="", port=port, weight=1)
            for node, address, port in self._database.execute(select, [name])
            if tag is None
        ]
        return dns.ServicePool.of(instances, self._rng)

    def node(self, name: str) -> dns.NodeAnswer | None:
        select = "SELECT node, address FROM instances WHERE node = ? LIMIT 1"
        row = self._database.execute(select, [name]).fetchone()
        return None if row is None else dns.NodeAnswer(*row)

    def node_stamp(self, name: str) -> dns.CacheValidity:
        return dns.CacheValidity()

    # This directory has no reverse names, prepared queries or name servers.

    def node_by_address(self, address: str) -> None:
        return None

    def services_by_address(self, address: str) -> tuple[()]:
        return ()

    def prepared_query(self, name: str, datacenter: str | None, client: str) -> None:
        return None

    def servers(self) -> tuple[()]:
        return ()


async def main(path: str, port: str) -> None:
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.executescript(SCHEMA)
        directory = SqliteDirectory(database)
        async with dns.DnsServer(directory, dns.DnsConfig(domain="example.")) as server:
            await server.start([("127.0.0.1", int(port))])
            print("listening on port", server.addresses[0][1], flush=True)
            await asyncio.Event().wait()


with contextlib.suppress(KeyboardInterrupt):
    sys.exit(asyncio.run(main(*sys.argv[1:])) if len(sys.argv) == 3 else __doc__)
