"""The libraries and the client on uvloop, which uvicorn selects if it is installed."""

import asyncio
import logging

import psutil
import pytest

from dnsserver import DnsConfig, DnsServer
from gossip import MemberStatus, UserEventReceived
from svcmesh.client import AgentUnreachableError, AsyncClient, TlsFiles
from tests.dnsserver.fakes import decode
from tests.dnsserver.sockets import (
    LOOPBACK,
    WEB,
    ask_udp,
    framed,
    read_framed,
    web_directory,
)
from tests.gossip.driver.pool import PATIENT, started
from tests.support.patience import until
from tests.svcmesh.client.fakes import FakeAgent
from tests.svcmesh.client.tls import server_context

uvloop = pytest.importorskip("uvloop")


@pytest.fixture(autouse=True)
def on_uvloop(monkeypatch, caplog):
    """Run the test on uvloop, and fail if a callback has raised an exception."""
    monkeypatch.setattr(asyncio.events, "new_event_loop", uvloop.new_event_loop)
    yield
    assert [one for one in caplog.get_records("call") if one.levelno >= logging.ERROR] == []


async def test_member_still_receives_datagrams_after_a_peer_has_crashed():
    assert isinstance(asyncio.get_running_loop(), uvloop.Loop)
    async with started("a") as a:
        async with started("crashing") as crashing:
            await a.gossip.join([crashing.where])
        await until(lambda: a.statuses()["crashing"] is MemberStatus.FAILED)
        received = a.gossip.counters.get("packets_in", 0)
        async with started("b") as b:
            await b.gossip.join([a.where])
            await until(lambda: a.gossip.counters.get("packets_in", 0) > received)


async def test_event_can_be_sent_while_a_timer_is_due():
    async with started("a", config=PATIENT) as a, started("b", config=PATIENT) as b:
        await b.gossip.join([a.where])
        await asyncio.sleep(0.3)  # An idle member gossips its next change at once.
        a.gossip.set_tags({"version": "2"})
        a.gossip.user_event("deploy", b"")
        await until(lambda: b.of(UserEventReceived))
        assert [one.name for one in b.of(UserEventReceived)] == ["deploy"]


async def test_dns_server_answers_over_udp_and_tcp():
    async with DnsServer(web_directory(), DnsConfig()) as server:
        await server.start([LOOPBACK])
        [(response, _)] = await ask_udp(server.addresses[0], WEB)
        reader, writer = await asyncio.open_connection(*server.addresses[0])
        writer.write(500 * framed(WEB))
        writer.write_eof()
        responses = {response, *[await read_framed(reader) for _ in range(500)]}
        assert {decode(one).rcode for one in responses} == {"NOERROR"}
        writer.close()
        await until(lambda: not server.counters.tcp_connections)


async def test_client_verifies_the_host_name(tmp_path):
    agent = FakeAgent()
    agent.put("web")
    await agent.start(tls=server_context(tmp_path))
    descriptors = psutil.Process().num_fds()

    async def services(server_name):
        tls = TlsFiles(ca_file=str(tmp_path / "ca.pem"), server_name=server_name)
        async with AsyncClient(f"https://{agent.address}", tls=tls) as client:
            return await client.services()

    assert "web" in await services("localhost")
    with pytest.raises(AgentUnreachableError, match="Hostname mismatch"):
        await services("other")
    # uvloop cannot close while a connection is open, and a disconnect may arrive late.
    await until(lambda: psutil.Process().num_fds() <= descriptors)
    await agent.stop()
