"""Every kind of name with its expected response to every query type."""

from dataclasses import dataclass, field, replace
from ipaddress import ip_address

from dnsserver import (
    CacheValidity,
    InvalidQueryName,
    QueryAnswer,
    RemoteLookupFailure,
    RemoteNode,
    ServerAnswer,
    ServicePool,
)
from tests.dnsserver.fakes import FakeDirectory, Seen

QUERY_TYPES = ("SRV", "A", "AAAA", "TXT", "SOA", "NS", "PTR", "MX", "CNAME", "ANY")
HEX6 = "fd000000000000000000000000000009"


@dataclass(frozen=True)
class Expected:
    """What a name has. Without records or an alias, every type gets `rcode` and no answer."""

    records: dict[str, list[str]] = field(default_factory=dict)
    """Record data by type."""
    rcode: str = "NOERROR"
    alias: str = ""
    """The CNAME target. `records` then has the only other type, a service's SRV records."""


def has(**records: str) -> Expected:
    return Expected({type_: data.split(", ") for type_, data in records.items()})


def alias(target: str, srv: str = "") -> Expected:
    return Expected({"SRV": [srv]} if srv else {}, alias=target)


class OtherDatacenters:
    """`dc2` responds, `dc3` is unreachable, and no other datacenter exists."""

    def __init__(self) -> None:
        self._dc2 = FakeDirectory("dc2")
        self._dc2.add_instance(self._dc2.add_node("far", "10.2.0.1", lan_ipv6="fd02::1"), "web", 80)

    def service(
        self, datacenter: str, name: str, tag: str | None
    ) -> ServicePool | RemoteLookupFailure:
        return self._failure(datacenter) or self._dc2.service(name, tag)

    def node(self, datacenter: str, name: str) -> RemoteNode | RemoteLookupFailure:
        return self._failure(datacenter) or RemoteNode(self._dc2.node(name), CacheValidity())

    def _failure(self, datacenter: str) -> RemoteLookupFailure | None:
        known = {"dc2": None, "dc3": RemoteLookupFailure.UNREACHABLE}
        return known.get(datacenter, RemoteLookupFailure.UNKNOWN)


def directory() -> FakeDirectory:
    found = FakeDirectory(others=OtherDatacenters())
    found.server_list = [ServerAnswer("dual", "10.0.0.2", lan_ipv6="fd00::2")]
    ipv4 = found.add_node("n1", "10.0.0.1", {"k": "v"})
    dual = found.add_node("dual", "10.0.0.2", lan_ipv6="fd00::2")
    found.add_node("six", "fd00::6")
    found.add_node("named", "n1.node.consul", {"k": "v"})
    found.add_node("half", "n1.node.consul", lan_ipv6="fd00::7")
    found.add_instance(ipv4, "web", 80, tags=("blue",))
    found.add_instance(dual, "both", 81)
    found.add_instance(ipv4, "own", 82, address="10.0.0.9", lan_ipv6="fd00::9")
    found.add_instance(ipv4, "mixed", 83)
    found.add_instance(ipv4, "mixed", 84, address="dual.node.consul")
    found.add_instance(ipv4, "db", 85, address="n1.node.consul")
    found.add_instance(ipv4, "dangling", 86, address="nope.node.consul")
    found.add_instance(ipv4, "cut", 87, address="far.node.dc3.consul")
    found.queries["q"] = QueryAnswer("both", found.service("both", None), "dc1")
    found.queries["broken"] = InvalidQueryName()
    return found


EMPTY, UNKNOWN, FAILED = Expected(), Expected(rcode="NXDOMAIN"), Expected(rcode="SERVFAIL")
WEB = has(A="10.0.0.1", SRV="1 1 80 n1.node.dc1.consul.")
DUAL = has(A="10.0.0.2", AAAA="fd00::2")
BOTH = has(A="10.0.0.2", AAAA="fd00::2", SRV="1 1 81 dual.node.dc1.consul.")

NAMES = {
    "consul": has(SOA="ns.consul. hostmaster.consul.", NS="dual.node.dc1.consul."),
    "ns.consul": DUAL,
    "web.service.consul": WEB,
    "blue.web.service.dc1.consul": WEB,
    "_web._tcp.service.consul": WEB,
    "_web._blue.consul": WEB,
    "both.service.consul": BOTH,
    "own.service.consul": has(
        A="10.0.0.9", AAAA="fd00::9", SRV=f"1 1 82 0a000009.addr.{HEX6}.dc1.consul."
    ),
    "mixed.service.consul": has(
        A="10.0.0.1", SRV="1 1 83 n1.node.dc1.consul., 1 1 84 dual.node.consul."
    ),
    "db.service.consul": alias("n1.node.consul", "1 1 85 n1.node.consul."),
    "_db._tcp.service.consul": has(SRV="1 1 85 n1.node.consul."),
    "dangling.service.consul": alias("nope.node.consul", "1 1 86 nope.node.consul."),
    "cut.service.consul": alias("far.node.dc3.consul", "1 1 87 far.node.dc3.consul."),
    "n1.node.consul": has(A="10.0.0.1", TXT='"k=v"'),
    "dual.node.dc1.consul": DUAL,
    "six.node.consul": has(AAAA="fd00::6"),
    "named.node.consul": alias("n1.node.consul"),
    "half.node.consul": has(AAAA="fd00::7"),
    "0a000009.addr.dc1.consul": has(A="10.0.0.9"),
    f"{HEX6}.addr.consul": has(AAAA="fd00::9"),
    f"0a000009.addr.{HEX6}.dc1.consul": has(A="10.0.0.9", AAAA="fd00::9"),
    "q.query.consul": BOTH,
    "web.service.dc2.consul": has(A="10.2.0.1", AAAA="fd02::1", SRV="1 1 80 far.node.dc2.consul."),
    "far.node.dc2.consul": has(A="10.2.0.1", AAAA="fd02::1"),
    "1.0.0.10.in-addr.arpa": has(PTR="n1.node.dc1.svcmesh."),
    ip_address("fd00::6").reverse_pointer: has(PTR="six.node.dc1.svcmesh."),
    **dict.fromkeys(
        [
            "service.consul", "dc1.consul", "node.dc2.consul", "dc3.consul", "_tcp.service.consul",
            "0a.addr.consul", f"addr.{HEX6}.dc1.consul", f"{HEX6}.dc1.consul",
            "0.0.10.in-addr.arpa", "0.0.d.f.ip6.arpa",
        ],
        EMPTY,
    ),
    **dict.fromkeys(
        [
            "nope.consul", "nope.service.consul", "red.web.service.consul", "_nope._tcp.consul",
            "nope.node.consul", "nope.query.consul", "nope.connect.consul", "web.ingress.consul",
            "zz000009.addr.consul", "nope.service.dc2.consul", "nope.node.dc2.consul",
            "web.service.dc9.consul", "99.0.0.10.in-addr.arpa", "x.0.10.in-addr.arpa",
            ip_address("fd00::99").reverse_pointer,
        ],
        UNKNOWN,
    ),
    **dict.fromkeys(
        ["web.service.dc3.consul", "far.node.dc3.consul", "broken.query.consul"], FAILED
    ),
}  # fmt: skip


def expected_response(name: str, type_: str) -> tuple[str, list[str]]:
    """Return the response code, and the answer section as sorted `name type data` strings."""
    expected = NAMES[name]
    if expected.alias and type_ not in expected.records:
        rcode, rest = (
            ("NOERROR", []) if type_ == "CNAME" else expected_response(expected.alias, type_)
        )
        rest = [line for line in rest if type_ != "ANY" or " TXT " not in line]
        return rcode, sorted([f"{name}. CNAME {expected.alias}.", *rest])
    wants_soa = type_ == "SOA" or (type_ == "ANY" and not expected.records)
    if wants_soa and expected.rcode == "NOERROR" and not name.endswith(".arpa"):
        return "NOERROR", [f"{name}. SOA ns.consul. hostmaster.consul."]
    # ANY returns SRV records only for a name that has no others.
    any_types = [one for one in expected.records if one != "SRV"] or ["SRV"]
    types = any_types if type_ == "ANY" else [type_]
    lines = [f"{name}. {one} {data}" for one in types for data in expected.records.get(one, ())]
    return expected.rcode, sorted(lines)


def check(name: str, type_: str, seen: Seen) -> None:
    """Compare a response with the matrix, ignoring TTLs and the numbers in SOA records."""
    seen = replace(seen, answer=sorted(map(_without_numbers, seen.answer)))
    rcode, answer = expected_response(name, type_)
    assert (seen.rcode, seen.answer) == (rcode, answer), (name, type_, seen)
    is_empty = not answer or (type_ != "CNAME" and all(" CNAME " in line for line in answer))
    if is_empty and rcode != "SERVFAIL":
        assert [line.split()[3] for line in seen.authority] == ["SOA"], (name, type_)


def _without_numbers(line: str) -> str:
    owner, _, _, type_, *data = line.lower().split()
    return " ".join((owner, type_.upper(), *(data[:2] if type_ == "soa" else data)))
