"""TCP and UDP checks against small servers on loopback."""

import asyncio
import socket
import ssl
from typing import Any

import pytest

from svcmesh.services.probes.tcp import TcpProbe
from svcmesh.services.probes.udp import UdpProbe
from tests.svcmesh.services.probes.probing import http, probe, run, serving


def test_tcp_check_with_tls_requires_a_handshake(certificate: ssl.SSLContext) -> None:
    async def scenario() -> None:
        async with serving(lambda _: b"", tls=certificate) as port:
            address = f"127.0.0.1:{port}"
            result = await probe(TcpProbe(address, uses_tls=True, tls_skip_verify=True))
            assert result.status == "passing"
            assert result.output == f"TCP+TLS connect {address}: Success"
            assert (await probe(TcpProbe(address, uses_tls=True))).output.startswith("x509: ")
        async with serving(lambda _: http("400 Bad Request"), until=b"\x16") as port:
            plain = TcpProbe(f"127.0.0.1:{port}", uses_tls=True, tls_skip_verify=True)
            assert (await probe(plain)).status == "critical"

    run(scenario())


def test_tcp_check_passes_only_if_the_connection_is_accepted(unused_port: int) -> None:
    async def scenario() -> None:
        async with serving(lambda _: b"") as port:
            result = await probe(TcpProbe(f"127.0.0.1:{port}"))
            assert (result.status, result.output) == (
                "passing",
                f"TCP connect 127.0.0.1:{port}: Success",
            )
        refused = await probe(TcpProbe(f"localhost:{unused_port}"))
        assert (refused.status, refused.output) == (
            "critical",
            f"dial tcp 127.0.0.1:{unused_port}: connect: connection refused",
        )

    run(scenario())


@pytest.mark.parametrize(
    ("address", "output"),
    [
        ("nohostport", "dial tcp: address nohostport: missing port in address"),
        ("::1:80", "dial tcp: address ::1:80: too many colons in address"),
        ("127.0.0.1:no-such-service", "dial tcp: lookup tcp/no-such-service: unknown port"),
        ("127.0.0.1:99999", "dial tcp: address 99999: invalid port"),
        ("no.such.host.invalid:80", "dial tcp: lookup no.such.host.invalid: "),
    ],
)
def test_invalid_address_is_critical_with_the_reason(
    address: str, output: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    lookup = socket.getaddrinfo

    # The host's real resolver may take longer than the check's timeout.
    def refuse(host: str, *rest: Any, **more: Any) -> object:  # passed on
        if host.endswith(".invalid"):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return lookup(host, *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", refuse)

    async def scenario() -> None:
        result = await probe(TcpProbe(address))
        assert result.status == "critical"
        assert result.output.startswith(output)

    run(scenario())


def test_udp_check_passes_on_reply_or_silence_and_fails_if_the_port_is_closed() -> None:
    class Echo(asyncio.DatagramProtocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            self.transport = transport

        def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
            assert isinstance(self.transport, asyncio.DatagramTransport)
            self.transport.sendto(b"here", addr)

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        for protocol in (Echo, asyncio.DatagramProtocol):
            transport, _ = await loop.create_datagram_endpoint(
                protocol, local_addr=("127.0.0.1", 0)
            )
            port = transport.get_extra_info("sockname")[1]
            result = await probe(UdpProbe(f"127.0.0.1:{port}"), timeout_s=0.2)
            assert (result.status, result.output) == (
                "passing",
                f"UDP connect 127.0.0.1:{port}: Success",
            )
            transport.close()
            await asyncio.sleep(0)
        refused = await probe(UdpProbe(f"127.0.0.1:{port}"))
        assert refused.status == "critical"
        assert refused.output.endswith("connection refused")

    run(scenario())
