"""Names in other datacenters (as in Consul 1.8.7), and lookups that must wait for data."""

import asyncio
from random import Random

import pytest

from dnsserver import (
    CacheValidity,
    DnsConfig,
    NodeAnswer,
    PendingLookup,
    RemoteLookupFailure,
    RemoteNode,
    ServiceAnswer,
    ServicePool,
)
from dnsserver.responder.pending import LookUp
from tests.dnsserver.fakes import NOW_UTC, Client, FakeDirectory, Seen, decode, query, soa

NODE = NodeAnswer("s2", "127.0.2.1", {"a": "b"})
WEB = ServiceAnswer(NODE, "web", "10.2.2.2", 80, 1, ("v1",))
ALIAS = ServiceAnswer(NODE, "al", "example.com", 81, 1)


class FakeRemoteDirectory:
    """A datacenter `dc2` with one node and two services, cached after the first service fetch."""

    def __init__(self, *, is_cached: bool = True) -> None:
        self.is_cached = is_cached
        self.is_reachable = True
        self.fetched = 0
        self.pools: dict[tuple[str, str | None], ServicePool] = {}
        for name, tag, found in (("web", None, WEB), ("web", "v1", WEB), ("al", None, ALIAS)):
            self.pools[name, tag] = ServicePool.of([found], Random(1))

    def service(
        self, datacenter: str, name: str, tag: str | None
    ) -> ServicePool | RemoteLookupFailure | PendingLookup[ServicePool]:
        async def fetch() -> ServicePool | RemoteLookupFailure:
            self.fetched += 1
            self.is_cached = True
            return self._service(datacenter, name, tag)

        return self._service(datacenter, name, tag) if self.is_cached else PendingLookup(fetch)

    def node(
        self, datacenter: str, name: str
    ) -> RemoteNode | RemoteLookupFailure | PendingLookup[RemoteNode]:
        async def fetch() -> RemoteNode | RemoteLookupFailure:
            self.fetched += 1
            return self._node(datacenter, name)

        return self._node(datacenter, name) if self.is_cached else PendingLookup(fetch)

    def _failure(self, datacenter: str) -> RemoteLookupFailure | None:
        if datacenter != "dc2":
            return RemoteLookupFailure.UNKNOWN
        return None if self.is_reachable else RemoteLookupFailure.UNREACHABLE

    def _service(
        self, datacenter: str, name: str, tag: str | None
    ) -> ServicePool | RemoteLookupFailure:
        none = ServicePool.of([], Random(1))
        return self._failure(datacenter) or self.pools.setdefault((name, tag), none)

    def _node(self, datacenter: str, name: str) -> RemoteNode | RemoteLookupFailure:
        return self._failure(datacenter) or RemoteNode(
            NODE if name == "s2" else None, CacheValidity()
        )


def client_of(others: FakeRemoteDirectory, config: DnsConfig | None = None) -> Client:
    return Client(FakeDirectory(others=others), config)


ANSWERS = [
    ("web.service.dc2.consul", "A", ["web.service.dc2.consul. 0 IN A 10.2.2.2"], []),
    ("WEB.service.DC2.consul", "A", ["WEB.service.DC2.consul. 0 IN A 10.2.2.2"], []),
    ("web.service.dc2.dc.consul", "A", ["web.service.dc2.dc.consul. 0 IN A 10.2.2.2"], []),
    ("v1.web.service.dc2.consul", "A", ["v1.web.service.dc2.consul. 0 IN A 10.2.2.2"], []),
    ("web.service.dc2.consul", "ANY", ["web.service.dc2.consul. 0 IN A 10.2.2.2"], []),
    *(
        (
            name, "SRV", [f"{name}. 0 IN SRV 1 1 80 0a020202.addr.dc2.consul."],
            ["0a020202.addr.dc2.consul. 0 IN A 10.2.2.2", 's2.node.dc2.consul. 0 IN TXT "a=b"'],
        )
        for name in (
            "web.service.dc2.consul", "_web._v1.service.dc2.consul", "_web._tcp.service.dc2.consul",
            "_web._v1.dc2.consul",
        )
    ),
    ("al.service.dc2.consul", "A", ["al.service.dc2.consul. 0 IN CNAME example.com."], []),
    (
        "s2.node.dc2.consul", "A", ["s2.node.dc2.consul. 0 IN A 127.0.2.1"],
        ['s2.node.dc2.consul. 0 IN TXT "a=b"'],
    ),
    ("s2.node.dc2.dc.consul", "TXT", ['s2.node.dc2.dc.consul. 0 IN TXT "a=b"'], []),
]  # fmt: skip


def fetched(client: Client, name: str, type_: str, *, is_tcp: bool = False) -> Seen:
    respond = client.responder.respond_tcp if is_tcp else client.responder.respond_udp
    pending = respond(query(name, type_), NOW_UTC)
    assert isinstance(pending, LookUp)
    plan = asyncio.run(pending.awaited.plan())
    return decode(client.responder.finish_look_up(pending, plan))


@pytest.mark.parametrize(("name", "type_", "answer", "additional"), ANSWERS)
@pytest.mark.parametrize("is_tcp", [False, True])
def test_cached_remote_name_resolves_like_a_local_name(
    name: str, type_: str, answer: list[str], additional: list[str], is_tcp: bool
) -> None:
    seen = client_of(FakeRemoteDirectory()).ask(name, type_, is_tcp=is_tcp)
    assert (seen.rcode, seen.answer, seen.additional) == ("NOERROR", answer, additional)
    assert "aa" in seen.flags


@pytest.mark.parametrize(("name", "type_", "answer", "additional"), ANSWERS)
@pytest.mark.parametrize("is_tcp", [False, True])
def test_uncached_remote_name_is_fetched_and_resolved(
    name: str, type_: str, answer: list[str], additional: list[str], is_tcp: bool
) -> None:
    others = FakeRemoteDirectory(is_cached=False)
    seen = fetched(client_of(others), name, type_, is_tcp=is_tcp)
    assert (seen.rcode, seen.answer, seen.additional) == ("NOERROR", answer, additional)
    assert others.fetched == 1


@pytest.mark.parametrize(
    "name",
    [
        "nope.service.dc2.consul",
        "v9.web.service.dc2.consul",
        "nope.node.dc2.consul",
        "web.service.dc9.consul",
        "s2.node.dc9.consul",
    ],
)
@pytest.mark.parametrize("is_at_hand", [True, False])
def test_unknown_remote_name_is_nxdomain(name: str, is_at_hand: bool) -> None:
    client = client_of(FakeRemoteDirectory(is_cached=is_at_hand))
    seen = client.ask(name) if is_at_hand else fetched(client, name, "A")
    above = name.partition(".")[2]
    assert (seen.rcode, seen.authority) == ("NXDOMAIN", [soa("consul", above)])


@pytest.mark.parametrize("is_at_hand", [True, False])
def test_known_remote_datacenter_is_an_empty_non_terminal(is_at_hand: bool) -> None:
    def rcode(name: str) -> str:
        client = client_of(FakeRemoteDirectory(is_cached=is_at_hand))
        return (client.ask(name) if is_at_hand else fetched(client, name, "A")).rcode

    assert [rcode(name) for name in ("dc2.consul", "service.dc2.consul")] == ["NOERROR"] * 2
    assert [rcode(name) for name in ("dc9.consul", "service.dc9.consul")] == ["NXDOMAIN"] * 2


@pytest.mark.parametrize("name", ["dc2.consul", "service.dc2.consul"])
def test_unreachable_datacenter_remains_an_empty_non_terminal(name: str) -> None:
    others = FakeRemoteDirectory(is_cached=True)
    others.is_reachable = False
    assert client_of(others).ask(name).rcode == "NOERROR"


@pytest.mark.parametrize("name", ["web.service.dc2.consul", "s2.node.dc2.consul"])
@pytest.mark.parametrize("is_at_hand", [True, False])
def test_unreachable_datacenter_is_servfail(name: str, is_at_hand: bool) -> None:
    others = FakeRemoteDirectory(is_cached=is_at_hand)
    others.is_reachable = False
    client = client_of(others)
    seen = client.ask(name) if is_at_hand else fetched(client, name, "A")
    assert (seen.rcode, seen.authority) == ("SERVFAIL", [])


@pytest.mark.parametrize("name", ["web.service.dc2.foo.consul", "web.service.dc2.dc.dc.consul"])
def test_extra_labels_after_datacenter_are_nxdomain(name: str) -> None:
    assert client_of(FakeRemoteDirectory(is_cached=False)).ask(name).rcode == "NXDOMAIN"


def test_local_datacenter_is_never_fetched_remotely() -> None:
    others = FakeRemoteDirectory(is_cached=False)
    client = Client(FakeDirectory(others=others, instances=[WEB], nodes=[NODE]))
    for name in ("web.service.DC1.consul", "web.service.dc1.dc.consul", "s2.node.dc1.consul"):
        assert client.ask(name).rcode == "NOERROR"
    assert others.fetched == 0


def test_remote_response_is_cached_until_its_pool_is_invalidated() -> None:
    others = FakeRemoteDirectory()
    client = client_of(others)
    assert client.ask("web.service.dc2.consul").answer
    pool = others.pools["web", None]
    others.is_cached = False
    assert client.ask("web.service.dc2.consul").answer, "the response is still cached"
    pool.stamp.is_current = False
    assert isinstance(
        client.responder.respond_udp(query("web.service.dc2.consul"), NOW_UTC), LookUp
    )


def test_cname_to_remote_datacenter_includes_target_address() -> None:
    alias = ServiceAnswer(NODE, "here", "web.service.dc2.consul", 80, 1)
    others = FakeRemoteDirectory(is_cached=False)
    client = Client(FakeDirectory(others=others, instances=[alias]))
    assert fetched(client, "here.service.consul", "A").answer == [
        "here.service.consul. 0 IN CNAME web.service.dc2.consul.",
        "web.service.dc2.consul. 0 IN A 10.2.2.2",
    ]
    others.is_reachable = False
    assert client.ask("here.service.consul").answer == [
        "here.service.consul. 0 IN CNAME web.service.dc2.consul."
    ]


class SyncingFake(FakeDirectory):
    """A directory that is incomplete until its first sync."""

    becomes_ready = True

    async def ready(self) -> bool:
        self.is_ready = self.becomes_ready
        return self.is_ready


@pytest.mark.parametrize("name", ["web.service.consul", "s2.node.consul", "no.service.dc1.consul"])
def test_queries_wait_for_a_syncing_directory(name: str) -> None:
    expected = Client(FakeDirectory(instances=[WEB], nodes=[NODE])).ask(name)
    client = Client(SyncingFake(is_ready=False, instances=[WEB], nodes=[NODE]))
    assert fetched(client, name, "A") == expected
    assert client.ask(name) == expected
    directory = SyncingFake(is_ready=False, instances=[WEB], nodes=[NODE])
    directory.becomes_ready = False
    assert fetched(Client(directory), name, "A").rcode == "SERVFAIL"


def test_hex_and_remote_names_resolve_during_sync() -> None:
    client = Client(SyncingFake(is_ready=False, others=FakeRemoteDirectory()))
    assert client.ask("0a000001.addr.consul").answer == ["0a000001.addr.consul. 0 IN A 10.0.0.1"]
    assert client.ask("web.service.dc2.consul").answer
