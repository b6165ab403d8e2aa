"""A directory that keeps its pools."""

from random import Random

from dnsserver import CacheValidity, NodeAnswer, ServiceAnswer, ServicePool
from tests.dnsserver.fakes import FakeDirectory


class PooledDirectory(FakeDirectory):
    """A directory that reuses its pools, as the real one does, and counts lookups."""

    def __init__(self) -> None:
        super().__init__()
        self.pools: dict[tuple[str, str | None], ServicePool] = {}
        self.stamps: dict[str, CacheValidity] = {}
        self.asked = 0

    def service(self, name: str, tag: str | None) -> ServicePool:
        self.asked += 1
        return self.pools.setdefault((name, tag), ServicePool(Random(1)))

    def node_stamp(self, name: str) -> CacheValidity:
        self.asked += 1
        return self.stamps.setdefault(name, CacheValidity())

    def put(self, service: str, number: int, *, tag: str | None = None) -> None:
        address = f"10.1.{number >> 8}.{number & 255}"
        node = NodeAnswer(f"n{number}", address)
        pool = self.pools.setdefault((service, tag), ServicePool(Random(1)))
        pool.put(number, ServiceAnswer(node, service, "", 8000, 1))


def directory_with(count: int, service: str = "web") -> PooledDirectory:
    directory = PooledDirectory()
    for number in range(count):
        directory.put(service, number)
    return directory


WEB = "web.service.svcmesh"
