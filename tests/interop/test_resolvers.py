"""Real resolvers and DNS tools against the DNS server.

The resolvers listen on their own port and forward the svcmesh zone, as described in the manual.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import pytest
from dnslib import DNSRecord

from dnsserver import DnsConfig, DnsServer, RecursorConfig
from tests.dnsserver import matrix
from tests.dnsserver.fakes import FakeDirectory, decode, query
from tests.interop.dig import dig, run, wait_for_dig
from tests.interop.processes import PATIENCE_S, require_program

pytestmark = pytest.mark.interop

ADDRESS = "127.0.57.1"
PORT = 8653
"""The resolver's port, below the ephemeral range."""
RESOLVER = (ADDRESS, PORT)
ROOT = Path(__file__).parent.parent.parent


def directory() -> FakeDirectory:
    found = FakeDirectory()
    first = found.add_node("n1", "10.0.0.1", {"zone": "a"})
    second = found.add_node("n2", "10.0.0.2")
    found.add_instance(first, "web", 80, tags=("blue",), weight=7)
    found.add_instance(second, "web", 81, address="fd00::2")
    found.add_many("many", 120)
    found.add_many("huge", 2000)
    return found


@asynccontextmanager
async def running(
    *recursors: tuple[str, int], enable_truncate: bool = False
) -> AsyncIterator[tuple[str, int]]:
    config = DnsConfig(
        recursors=RecursorConfig(addresses=recursors), enable_truncate=enable_truncate
    )
    server = DnsServer(directory(), config, rng=Random(1))
    await server.start([(ADDRESS, 0)])
    try:
        yield server.addresses[0]
    finally:
        await server.close()


@asynccontextmanager
async def program(*command: str) -> AsyncIterator[None]:
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL
    )
    try:
        yield
    finally:
        process.kill()
        await process.wait()


def test_dig_parses_all_responses() -> None:
    async def main() -> None:
        async with running() as address:
            # By default, dig sends a cookie and uses EDNS0.
            output = await dig(address, "web.service.svcmesh")
            assert "status: NOERROR" in output
            assert "WARNING" not in output.replace("WARNING: recursion requested", "")
            assert re.search(r"web\.service\.svcmesh\.\s+0\s+IN\s+A\s+10\.0\.0\.1", output)
            output = await dig(address, "+tcp", "many.service.svcmesh", "SRV")
            assert "ANSWER: 120" in output
            output = await dig(address, "+bufsize=600", "+ignore", "many.service.svcmesh")
            assert "ANSWER: 34" in output
            output = await dig(address, "+subnet=192.0.2.0/24", "web.service.svcmesh")
            assert "CLIENT-SUBNET: 192.0.2.0/24/0" in output
            output = await dig(address, "-x", "10.0.0.1")
            assert "n1.node.dc1.svcmesh." in output
            output = await dig(address, "+norecurse", "+noedns", "no.service.svcmesh")
            assert "status: NXDOMAIN" in output
            assert "SOA\tns.svcmesh. hostmaster.svcmesh." in output

    asyncio.run(main())


@pytest.mark.parametrize(
    ("name", "words", "expected"),
    [
        (
            "kdig",
            ["@{host}", "-p", "{port}", "blue.web.service.svcmesh", "SRV"],
            r"SRV\s+1 7 80 n1",
        ),
        ("kdig", ["@{host}", "-p", "{port}", "+tcp", "web.service.svcmesh", "AAAA"], "fd00::2"),
        (
            "host",
            ["-p", "{port}", "-t", "SRV", "_web._tcp.service.svcmesh", "{host}"],
            "SRV record",
        ),
        ("nslookup", ["-port={port}", "web.service.svcmesh", "{host}"], r"Address: 10\.0\.0\.1"),
    ],
)
def test_other_tools_understand_the_answers(name: str, words: list[str], expected: str) -> None:
    path = require_program(name)

    async def main() -> None:
        async with running() as (host, port):
            output = await run(path, *(word.format(host=host, port=port) for word in words))
            assert re.search(expected, output), output

    asyncio.run(main())


@pytest.fixture
def unbound(tmp_path: Path) -> Callable[[int], tuple[str, ...]]:
    path = require_program("unbound")

    def command(agent_port: int) -> tuple[str, ...]:
        config = tmp_path / "unbound.conf"
        config.write_text(
            f"""
server:
  interface: {ADDRESS}@{PORT}
  do-not-query-localhost: no
  domain-insecure: "svcmesh"
  local-zone: "svcmesh." nodefault
  username: ""
  chroot: ""
  directory: "{tmp_path}"
  pidfile: ""
  use-syslog: no
  do-daemonize: no
  module-config: "iterator"
  use-caps-for-id: yes
  qname-minimisation-strict: yes
stub-zone:
  name: "svcmesh"
  stub-addr: {ADDRESS}@{agent_port}
"""
        )
        return path, "-d", "-c", str(config)

    return command


def test_unbound_forwards_the_zone(unbound: Callable[[int], tuple[str, ...]]) -> None:
    async def main() -> None:
        # Without the TC flag, a resolver would treat a truncated response as complete.
        agent = running(enable_truncate=True)
        async with agent as (_, agent_port), program(*unbound(agent_port)):
            await wait_for_dig(r"10\.0\.0\.1", RESOLVER, "web.service.svcmesh")
            await wait_for_dig("ANSWER: 120", RESOLVER, "many.service.svcmesh", "SRV", "+tcp")
            await wait_for_dig("status: NXDOMAIN", RESOLVER, "no.service.svcmesh")

    asyncio.run(main())


def test_bind_forwards_a_part_of_the_zone(tmp_path: Path) -> None:
    path = require_program("named")
    resolver = ("127.0.0.1", PORT)  # BIND needs an address assigned to an interface
    hints, config = tmp_path / "hints", tmp_path / "named.conf"
    hints.write_text(f". 3600 NS root.\nroot. 3600 A {ADDRESS}\n")

    # Use the manual's setting. By default, BIND accepts only 100 records per type.
    limit = re.search(
        r"max-records-per-type \d+;", (ROOT / "docs/discovery/dns-forwarding.md").read_text()
    )
    assert limit is not None

    async def main() -> None:
        async with running(enable_truncate=True) as (host, port):
            config.write_text(
                f"""
options {{
  directory "{tmp_path}"; pid-file none; session-keyfile none; recursion yes; {limit[0]}
  listen-on port {PORT} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};
  dnssec-validation no; allow-query {{ any; }}; allow-recursion {{ any; }};
}};
controls {{ }};
zone "." {{ type hint; file "{hints}"; }};
zone "service.svcmesh" {{
  type forward; forward only; forwarders {{ {host} port {port}; }};
}};
"""
            )
            async with program(path, "-g", "-c", str(config)):
                await wait_for_dig(r"10\.0\.0\.1", resolver, "web.service.svcmesh")
                await wait_for_dig("ANSWER: 120", resolver, "many.service.svcmesh")
                await wait_for_dig(
                    r"ANSWER: \d{3}", resolver, "huge.service.svcmesh", "SRV", "+tcp"
                )
                await wait_for_dig("status: NOERROR", resolver, "web.service.svcmesh", "MX")
                await wait_for_dig("status: NXDOMAIN", resolver, "no.service.svcmesh")

    asyncio.run(main())


MATRIX_ZONES = ("consul", "10.in-addr.arpa", "d.f.ip6.arpa")


def bind_command(directory: Path, agent_port: int) -> tuple[str, ...]:
    forward = f"type forward; forward only; forwarders {{ {ADDRESS} port {agent_port}; }};"
    zones = "\n".join(f'zone "{zone}" {{ {forward} }};' for zone in MATRIX_ZONES)
    (directory / "hints").write_text(f". 3600 NS root.\nroot. 3600 A {ADDRESS}\n")
    (directory / "named.conf").write_text(
        f"""
options {{
  directory "{directory}"; pid-file none; session-keyfile none; recursion yes;
  listen-on port {PORT} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};
  dnssec-validation no; empty-zones-enable no;
}};
controls {{ }};
zone "." {{ type hint; file "hints"; }};
{zones}
"""
    )
    return require_program("named"), "-g", "-c", str(directory / "named.conf")


def unbound_command(directory: Path, agent_port: int, recipe: str = "") -> tuple[str, ...]:
    """Configure Unbound with `recipe`, and with stub zones for the names that it leaves out."""
    zones = recipe + "\n".join(
        f'stub-zone:\n  name: "{zone}"\n  stub-addr: {ADDRESS}@{agent_port}'
        for zone in (".", *MATRIX_ZONES)
        if f'name: "{zone}"' not in recipe
    )
    (directory / "unbound.conf").write_text(
        f"""
server:
  interface: 127.0.0.1@{PORT}
  do-not-query-localhost: no
  unblock-lan-zones: yes
  username: ""
  chroot: ""
  directory: "{directory}"
  pidfile: ""
  use-syslog: no
  module-config: "iterator"
  qname-minimisation-strict: yes
{zones}
"""
    )
    return require_program("unbound"), "-d", "-c", str(directory / "unbound.conf")


def unbound_of_the_manual(directory: Path, agent_port: int) -> tuple[str, ...]:
    [recipe] = re.findall(
        r"# unbound\.conf[^`]*", (ROOT / "docs/discovery/dns-forwarding.md").read_text()
    )
    recipe = recipe.replace("127.0.0.1@8600", f"{ADDRESS}@{agent_port}")
    return unbound_command(directory, agent_port, recipe)


@pytest.mark.parametrize("command", [bind_command, unbound_command, unbound_of_the_manual])
def test_resolver_accepts_every_kind_of_name_with_every_type(
    command: Callable[[Path, int], tuple[str, ...]], tmp_path: Path
) -> None:
    def ask_all() -> None:
        for name, expected in matrix.NAMES.items():
            for type_ in matrix.QUERY_TYPES:
                packet = DNSRecord.parse(query(name, type_))
                seen = decode(packet.send("127.0.0.1", PORT, tcp=True, timeout=PATIENCE_S))
                rcode, answer = matrix.expected_response(name, type_)
                if type_ == "ANY" and answer:
                    # A resolver may return only the records that it has cached, or only the CNAME.
                    assert seen.answer or seen.rcode == rcode != "NOERROR", name
                elif expected.alias and type_ == "SRV" and command is unbound_command:
                    pass  # For a stub zone, Unbound follows the CNAME of its own A query.
                elif expected.alias and rcode == "SERVFAIL":
                    assert seen.rcode == rcode, (name, type_)
                else:
                    matrix.check(name, type_, seen)

    async def main() -> None:
        server = DnsServer(matrix.directory(), DnsConfig(enable_truncate=True), rng=Random(1))
        await server.start([(ADDRESS, 0)])
        try:
            async with program(*command(tmp_path, server.addresses[0][1])):
                await wait_for_dig(r"10\.0\.0\.1", ("127.0.0.1", PORT), "web.service.consul")
                await asyncio.to_thread(ask_all)
        finally:
            await server.close()

    asyncio.run(main())


def test_dnsmasq_forwards_the_zone() -> None:
    path = require_program("dnsmasq")

    async def main() -> None:
        async with running(enable_truncate=True) as (_, agent_port):
            command = (
                path, "--keep-in-foreground", "--no-resolv", "--no-hosts", f"--port={PORT}",
                f"--listen-address={ADDRESS}", "--bind-interfaces", "--conf-file=/dev/null",
                "--pid-file", f"--server=/svcmesh/{ADDRESS}#{agent_port}",
            )  # fmt: skip
            async with program(*command):
                pattern = r"SRV\s+1 7 80 n1\.node"
                await wait_for_dig(pattern, RESOLVER, "web.service.svcmesh", "SRV")
                await wait_for_dig("ANSWER: 120", RESOLVER, "many.service.svcmesh")
                await wait_for_dig(
                    r"ANSWER: \d{3}", RESOLVER, "huge.service.svcmesh", "SRV", "+tcp"
                )

    asyncio.run(main())


def test_external_names_are_resolved_by_a_real_recursor(tmp_path: Path) -> None:
    path = require_program("unbound")
    config = tmp_path / "unbound.conf"
    config.write_text(
        f"""
server:
  interface: {ADDRESS}@{PORT}
  username: ""
  chroot: ""
  directory: "{tmp_path}"
  pidfile: ""
  use-syslog: no
  do-daemonize: no
  module-config: "iterator"
  local-zone: "example.com." static
  local-data: "www.example.com. 60 IN A 192.0.2.1"
"""
    )

    async def main() -> None:
        async with program(path, "-d", "-c", str(config)), running(RESOLVER) as address:
            pattern = r"www\.example\.com\.\s+60\s+IN\s+A\s+192\.0\.2\.1"
            output = await wait_for_dig(pattern, address, "www.example.com")
            assert "flags: qr rd ra" in output
            await wait_for_dig("status: NXDOMAIN", address, "no.example.com")
            await wait_for_dig(r"192\.0\.2\.1", address, "+tcp", "www.example.com")

    asyncio.run(main())
