"""Lookups in a datacenter that can be lost."""

import asyncio
from random import Random
from typing import Any

from dnsserver import PendingLookup, RemoteLookupFailure
from svcmesh.catalog.records import Kind, ServiceRecord
from svcmesh.cluster.wan.errors import UnreachableError
from tests.support.builders import new_remote_names
from tests.svcmesh.dns.remote_datacenter import RemoteDatacenter

UNREACHABLE = RemoteLookupFailure.UNREACHABLE


class World:
    """A cache of remote names, and the datacenter `dc2` that it queries."""

    def __init__(self, max_stale_s: float = 600.0) -> None:
        self.there = RemoteDatacenter()
        self.names = new_remote_names(
            self.there, only_passing=False, max_stale_s=max_stale_s, rng=Random(1)
        )

    def add(self, name: str, count: int = 1) -> None:
        for number in range(count):
            record = ServiceRecord(id=f"{name}-{number}", name=name, port=1)
            self.there.put(Kind.SERVICE, record.id, record)

    async def count(self, name: str = "web", *credentials: Any) -> int | RemoteLookupFailure:
        """Look up a service, and return its number of instances."""
        found = self.names.service("dc2", name, None, *credentials)
        if isinstance(found, PendingLookup):
            found = await found.fetch()
        return found if isinstance(found, RemoteLookupFailure) else len(found)

    async def fail(self) -> None:
        await asyncio.sleep(3)
        self.there.disconnect(UnreachableError())
        await asyncio.sleep(0.1)
