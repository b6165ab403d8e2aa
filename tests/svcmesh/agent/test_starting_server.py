"""A server whose catalog is still syncing answers DNS queries from the other servers."""

from contextlib import AsyncExitStack

import pytest
from dnslib import RCODE, DNSRecord

from svcmesh.agent.agent import Agent
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.config import load_config
from svcmesh.dns import readiness, startup
from svcmesh.lib.disk.data_dir import DataDir
from tests.dnsserver.fakes import query
from tests.dnsserver.sockets import ask_udp
from tests.support.networks import OWN_ADDRESS
from tests.support.patience import until

ACL = 'acl { enabled = true, default_policy = "%s", tokens { initial_management = "root" } }'


async def start_server(stack: AsyncExitStack, number: int, *hcl: str) -> Agent:
    names = {"dns": 8600, "server": 8300, "serf_lan": 8400}
    ports = " ".join(f"{name} = {port + number}" for name, port in names.items())
    hcl = (*hcl, f"ports {{ {ports} http = -1 grpc = -1 grpc_tls = -1 serf_wan = -1 }}")
    flags = {"node": f"s{number}", "bind": OWN_ADDRESS, "client": OWN_ADDRESS, "hcl": hcl}
    flags |= {"data-dir": "/unused", "server": True, "bootstrap": not number}
    agent = Agent(load_config(flags, []), DataDir(None))
    stack.push_async_callback(agent.close)
    await agent.start()
    return agent


def keep_syncing(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    agent.parts.readiness.change(Sync.SYNCING)
    monkeypatch.setattr(agent.parts.readiness, "change", lambda *_, **__: None)


async def look_up(agent: Agent, name: str) -> tuple[str, int]:
    [(packet, _)] = await ask_udp((OWN_ADDRESS, agent.config.ports.dns), query(name))
    response = DNSRecord.parse(packet)
    return RCODE[response.header.rcode], len(response.rr)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["", "allow", "deny"])
async def test_syncing_server_asks_a_synced_one_and_never_guesses(
    monkeypatch: pytest.MonkeyPatch, policy: str
) -> None:
    acl = [ACL % policy] if policy else []
    async with AsyncExitStack() as stack:
        synced = await start_server(stack, 0, 'service { name = "web" }', *acl)
        starting = await start_server(stack, 1, f'retry_join = ["{OWN_ADDRESS}:8400"]', *acl)
        resolver = starting.parts.acl_resolver
        await until(lambda: starting.parts.view.service_rows("web"))
        await until(lambda: resolver is None or resolver.dns.authorizer is not None)
        await until(lambda: synced.parts.readiness.is_whole)

        keep_syncing(starting, monkeypatch)
        _, count = await look_up(starting, "web.service.consul")
        assert count == (0 if policy == "deny" else 1)
        assert await look_up(starting, "absent.service.consul") == ("NXDOMAIN", 0)

        # If all servers start together, none can answer for another.
        keep_syncing(synced, monkeypatch)
        for module in (readiness, startup):
            monkeypatch.setattr(module, "WAIT_S", 0.2)
        for agent in (starting, synced):
            assert await look_up(agent, "other.service.consul") == ("SERVFAIL", 0)
