"""A directory whose responses may be cached."""

from dnsserver.directory.instances import CacheValidity
from tests.dnsserver.fakes import FakeDirectory

NAME = "www.example.com"


class CacheableDirectory(FakeDirectory):
    """Has the node `db`, whose address is a host name, and lets its responses be cached."""

    def __init__(self) -> None:
        super().__init__()
        self.add_node("db", NAME)
        self.stamp = CacheValidity()

    def node_stamp(self, name: str) -> CacheValidity:
        return self.stamp
