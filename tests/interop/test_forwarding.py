"""Compares svcmesh with Unbound as a caching forwarder, in front of one BIND with a signed zone.

Each query is sent twice, so that both a cache miss and a hit are compared. The last tests cover the
intended differences.
"""

import asyncio
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from math import ceil
from pathlib import Path
from random import Random

import pytest

from dnsserver import DnsConfig, DnsServer, RecursorConfig
from tests.dnsserver.fakes import FakeDirectory
from tests.interop.dig import dig, wait_for_dig
from tests.interop.processes import require_program

pytestmark = pytest.mark.interop

AUTHORITY = ("127.0.0.1", 8654)
UNBOUND = ("127.0.0.1", 8655)

ZONE = r"""
$ORIGIN example.com.
$TTL 300
@       SOA   ns hostmaster 1 3600 600 86400 50
@       NS    ns
ns      A     127.0.0.1
www     A     192.0.2.1
www     A     192.0.2.2
www     A     192.0.2.3
www     AAAA  2001:db8::1
www     MX    10 ns
www     TYPE65280 \# 4 c00cc00c
first   CNAME second
second  200 CNAME www
broken  CNAME missing
a.empty TXT   "makes its parent an empty non-terminal"
long    86400 A 192.0.2.4
$GENERATE 1-50 fifty A 192.0.2.$
$GENERATE 1-200 large A 192.0.2.$
"""

QUERIES = {
    "addresses": "www.example.com A",
    "IPv6": "www.example.com AAAA",
    "without EDNS0": "www.example.com A +noedns",
    "compressed data": "www.example.com MX",
    "unknown type": "www.example.com TYPE65280",
    "unknown type without data": "www.example.com TYPE65281",
    "mixed case": "wWw.ExAmPlE.cOm A",
    "CNAME chain": "first.example.com A",
    "CNAME chain in mixed case": "FIRST.example.COM AAAA",
    "CNAME itself": "first.example.com CNAME",
    "CNAME to a missing name": "broken.example.com A",
    "CNAME to a missing type": "first.example.com TXT",
    "NXDOMAIN": "missing.example.com A",
    "NODATA": "www.example.com TXT",
    "empty non-terminal": "empty.example.com A",
    "refused by the authority": "www.example.org A",
    "truncated at the EDNS0 size": "fifty.example.com A +bufsize=600 +ignore",
    "fits with EDNS0": "fifty.example.com A +bufsize=1232 +ignore",
    "retried over TCP": "large.example.com A",
    "TCP": "large.example.com A +tcp",
    "TCP, negative": "missing.example.com A +tcp",
    "DO": "www.example.com A +dnssec",
    "DO, CNAME chain": "first.example.com A +dnssec",
    "DO, NXDOMAIN": "missing.example.com A +dnssec",
    "DO, truncated": "large.example.com A +dnssec +ignore",
    "CD": "www.example.com A +cdflag",
    "retried over TCP without EDNS0": "fifty.example.com A +noedns",
}


@dataclass
class Response:
    """A response, parsed from dig's output. Names are in lowercase, except in the question."""

    rcode: str
    flags: str
    question: str
    edns: list[str]
    """The version and flags, and whether there is a cookie."""
    cnames: list[str]
    """The owners of the CNAME records, in order."""
    records: set[tuple[str, ...]]
    ttls: dict[tuple[str, ...], int] = field(compare=False)


async def ask(address: tuple[str, int], words: str) -> Response:
    output = await dig(address, *words.split(), "+nosplit", "+time=20", "+tries=1")
    header = re.search(r"status: (\w+).*\n;; flags: ([a-z ]*);", output)
    assert header is not None, output
    ttls = {}
    for section, lines in re.findall(r";; (ANSWER|AUTHORITY) SECTION:\n(.*?)\n\n", output, re.S):
        for owner, ttl, *data in map(str.split, lines.lower().splitlines()):
            ttls[section, owner, *data] = int(ttl)
    return Response(
        rcode=header[1],
        flags=header[2],
        question=" ".join(output.partition("QUESTION SECTION:")[2].split()[:3]),
        edns=re.findall(r"EDNS: version: \d+, flags:[a-z ]*|COOKIE", output),
        cnames=[owner for _, owner, _, type_, *_ in ttls if type_ == "cname"],
        records=set(ttls),
        ttls=ttls,
    )


@pytest.fixture(scope="module")
def peers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Run BIND and Unbound. Return the path of Unbound's configuration."""
    folder = tmp_path_factory.mktemp("forwarding")
    (folder / "zone").write_text(ZONE)
    for program, *words in (
        ("dnssec-keygen", "-a", "ECDSAP256SHA256", "-f", "KSK", "example.com"),
        ("dnssec-signzone", "-S", "-z", "-o", "example.com", "zone"),
    ):
        command = require_program(program), *words
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
    (folder / "named.conf").write_text(f"""
options {{
  directory "{folder}"; pid-file none; session-keyfile none; recursion no; notify no;
  listen-on port {AUTHORITY[1]} {{ {AUTHORITY[0]}; }}; listen-on-v6 {{ none; }};
  dnssec-validation no; minimal-responses yes; max-records-per-type 0;
}};
controls {{ }};
zone "example.com" {{ type primary; file "zone.signed"; }};
""")
    (folder / "unbound.conf").write_text(f"""
server:
  interface: {UNBOUND[0]}@{UNBOUND[1]}
  do-not-query-localhost: no
  username: ""
  chroot: ""
  directory: "{folder}"
  pidfile: ""
  use-syslog: no
  module-config: "iterator"
remote-control:
  control-enable: yes
  control-interface: "{folder}/control"
forward-zone:
  name: "."
  forward-addr: {AUTHORITY[0]}@{AUTHORITY[1]}
""")
    with ExitStack() as stack:
        for address, program, flag in (AUTHORITY, "named", "-g"), (UNBOUND, "unbound", "-d"):
            command = require_program(program), flag, "-c", str(folder / f"{program}.conf")
            process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
            asyncio.run(wait_for_dig("hostmaster", address, "example.com", "SOA", "+time=1"))
        yield folder / "unbound.conf"


async def miss_and_hit(unbound_config: Path, words: str) -> list[tuple[Response, Response]]:
    """Return the responses of svcmesh and Unbound to a query, first with empty caches."""
    flush = require_program("unbound-control"), "-c", str(unbound_config), "flush_zone", "."
    await asyncio.to_thread(subprocess.run, flush, check=True, capture_output=True)
    config = DnsConfig(recursors=RecursorConfig(addresses=(AUTHORITY,), timeout_s=15))
    server = DnsServer(FakeDirectory(), config, rng=Random(1))
    await server.start([("127.0.0.1", 0)])
    try:
        pairs = [(await ask(server.addresses[0], words), await ask(UNBOUND, words)) for _ in "12"]
    finally:
        await server.close()
    is_cacheable = bool(pairs[0][0].records) and "tc" not in pairs[0][0].flags
    assert bool(server.counters.recursor_cache_hits) == is_cacheable
    return pairs


@pytest.mark.parametrize("words", QUERIES.values(), ids=QUERIES)
async def test_response_equals_that_of_unbound(peers: Path, words: str) -> None:
    started_at = time.monotonic()
    for ours, unbounds in await miss_and_hit(peers, words):
        assert ours == unbounds
        age_s = ceil(time.monotonic() - started_at)
        original = (await ask(AUTHORITY, words)).ttls
        # svcmesh caches all records of a negative response for the time that its SOA allows.
        is_negative = any(record[3] == "soa" for record in ours.records)
        for record, ttl_s in ours.ttls.items():
            lowest_s = min(unbounds.ttls.values()) if is_negative else unbounds.ttls[record]
            assert lowest_s - age_s <= ttl_s <= original[record], record


async def test_long_ttl_is_cached_for_less_time_than_by_unbound(peers: Path) -> None:
    _, (ours, unbounds) = await miss_and_hit(peers, "long.example.com A")
    assert ours == unbounds
    assert 3000 < max(ours.ttls.values()) <= 3600 < max(unbounds.ttls.values())


async def test_query_without_recursion_desired_is_forwarded_unlike_by_unbound(peers: Path) -> None:
    for ours, unbounds in await miss_and_hit(peers, "www.example.com A +norecurse"):
        assert (ours.rcode, unbounds.rcode) == ("NOERROR", "REFUSED")


async def test_truncated_response_keeps_the_recursors_records_unlike_unbounds(peers: Path) -> None:
    for ours, unbounds in await miss_and_hit(peers, "fifty.example.com +noedns +noad +ignore"):
        assert (
            (ours.rcode, ours.flags)
            == (unbounds.rcode, unbounds.flags)
            == ("NOERROR", "qr tc rd ra")
        )
        assert ours.records > unbounds.records == set()


async def test_unknown_edns_version_is_rejected_without_the_ra_flag(peers: Path) -> None:
    for ours, unbounds in await miss_and_hit(peers, "www.example.com +edns=1 +noednsnegotiation"):
        assert ours.rcode == unbounds.rcode == "BADVERS"
        assert (ours.edns, f"{ours.flags} ra") == (unbounds.edns, unbounds.flags)
