"""Makes the DNS server resolve names through Consul in datacenters that Consul manages."""

from collections.abc import Callable
from random import Random

from dnsserver.directory.directory import Directory
from svcmesh.cluster.wan.calls.rpc import Calls
from svcmesh.dns.directory import CatalogDirectory
from svcmesh.migration.coexistence.coexistence import Coexistence
from svcmesh.migration.coexistence.dns_directory import CoexistenceDirectory
from svcmesh.migration.coexistence.dns_lookups import name_methods
from svcmesh.migration.coexistence.reads import CoexistenceCalls


class ConsulDnsSource:
    """Implements `svcmesh.dns.server.ExternalSource` with Consul's HTTP API."""

    def __init__(self, coexistence: Coexistence) -> None:
        self._reads, self._members = coexistence.reads, coexistence.members

    def wrap_calls(self, remote: Calls) -> Calls:
        return CoexistenceCalls(remote, self._reads, name_methods(self._reads, Random()))

    def wrap_directory(self, local: CatalogDirectory, token: Callable[[], str]) -> Directory:
        return CoexistenceDirectory(local, self._reads, self._members, token)

    def listen(self, on_change: Callable[[], None]) -> None:
        self._reads.listen(on_change)
