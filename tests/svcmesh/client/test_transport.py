"""The client's transport: TLS, Unix sockets and ACL tokens."""

import asyncio
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from svcmesh.client import AgentUnreachableError, AsyncClient, RequestRefusedError, TlsFiles
from svcmesh.client.transport import Transport
from svcmesh.net.api_connection import parse_address, resolve_api_connection
from tests.support.patience import DEADLINE_S, until
from tests.svcmesh.client.fakes import EAGER, FakeAgent
from tests.svcmesh.client.tls import server_context


@pytest.mark.parametrize(
    ("tls", "is_trusted"),
    [
        ({"ca_file": "ca.pem", "server_name": "localhost"}, True),
        ({"ca_file": "ca.pem"}, False),  # hostname mismatch
        ({"server_name": "localhost"}, False),  # untrusted issuer
        ({"is_verified": False}, True),
    ],
)
async def test_connection_requires_a_trusted_certificate(
    tmp_path: Path, tls: dict[str, str], is_trusted: bool
) -> None:
    if "ca_file" in tls:
        tls = {**tls, "ca_file": str(tmp_path / tls["ca_file"])}
    agent = FakeAgent()
    await agent.start(tls=server_context(tmp_path))
    agent.put("web-1")
    address = f"https://{agent.address}"
    files = TlsFiles(**tls)
    async with AsyncClient(address, tls=files, config=EAGER) as client:
        if is_trusted:
            assert len(await client.instances("web")) == 1
        else:
            with pytest.raises(AgentUnreachableError, match="CERTIFICATE_VERIFY_FAILED"):
                await client.instances("web")
    await agent.stop()


async def test_client_connects_over_unix_socket(tmp_path: Path) -> None:
    agent = FakeAgent()
    await agent.start(path=tmp_path / "api.sock")
    agent.put("web-1")
    async with AsyncClient(f"unix://{tmp_path}/api.sock", config=EAGER) as client:
        assert len(await client.instances("web")) == 1
    await agent.stop()


async def test_dot_dot_service_name_is_escaped_under_path_prefix() -> None:
    agent = FakeAgent()
    await agent.start()
    async with AsyncClient(f"{agent.address}/consul", config=EAGER) as client:
        with pytest.raises(RequestRefusedError, match="404"):
            await client.instances("..")
    assert agent.requests == ["GET /consul/v1/health/service/%2E%2E?usable=1"]
    await agent.stop()


async def test_token_is_sent(tmp_path: Path) -> None:
    agent = FakeAgent()
    await agent.start()
    async with AsyncClient(agent.address, token="t0ken", config=EAGER) as client:
        await client.services()
    assert agent.tokens == ["t0ken"]
    await agent.stop()


async def test_token_file_change_applies_immediately(tmp_path: Path) -> None:
    agent, file = FakeAgent(), tmp_path / "token"
    await agent.start()
    file.write_text("old")
    access = resolve_api_connection(agent.address, token_file=str(file), environ={})
    async with AsyncClient(access, config=EAGER) as client:
        await client.services()
        file.write_text("new")
        await client.services()
        # While the file is empty or missing, the previous token is used.
        file.write_text("")
        await client.services()
        file.unlink()
        await client.services()
    assert agent.tokens == ["old", "new", "new", "new"]
    await agent.stop()


async def test_request_denied_with_rotated_token_is_retried_with_new_token() -> None:
    agent = FakeAgent()
    await agent.start()
    agent.revoked = {"old"}
    # The token is rotated as soon as the first request arrives.
    file: Any = SimpleNamespace(read=lambda: "new" if agent.tokens else "old")
    async with AsyncClient(
        replace(parse_address(agent.address), token_file=file), config=EAGER
    ) as client:
        await client.services()
        assert agent.tokens == ["old", "new"]
        agent.revoked = {"new"}
        with pytest.raises(RequestRefusedError):
            await client.services()
    assert agent.tokens == ["old", "new", "new"]
    await agent.stop()


@pytest.mark.parametrize("is_rotated", [False, True])
async def test_blocking_query_is_read_again_only_if_its_token_was_rotated(tmp_path, is_rotated):
    agent, file = FakeAgent(), tmp_path / "token"
    await agent.start()
    file.write_text("old")
    transport = Transport(resolve_api_connection(agent.address, token_file=str(file), environ={}))
    query = [("tag", "a"), ("index", str(agent.index)), ("wait", "600s")]
    reading = asyncio.create_task(
        transport.get("/v1/health/service/web", query, timeout_s=DEADLINE_S)
    )
    await until(lambda: agent.requests)
    file.write_text("new" if is_rotated else "old")
    agent.put("web-1")
    assert len((await reading).value) == 1
    repeated = list(zip(agent.requests, agent.tokens, strict=True))[1:]
    assert repeated == [("GET /v1/health/service/web?tag=a", "new")] * is_rotated
    await transport.close()
    await agent.stop()


@pytest.mark.parametrize(("method", "query"), [("PUT", [("index", "1")]), ("GET", [("stale", "")])])
async def test_successful_request_that_does_not_block_is_not_repeated(method, query):
    agent = FakeAgent()
    await agent.start()
    agent.write("k")
    file = SimpleNamespace(read=lambda: "new" if agent.tokens else "old")
    transport = Transport(replace(parse_address(agent.address), token_file=file))
    assert await transport.send(method, "/v1/kv/k", query, timeout_s=DEADLINE_S)
    assert agent.tokens == ["old"]
    await transport.close()
    await agent.stop()


async def test_error_for_an_absent_agent_has_its_address_and_advice(tmp_path):
    agent = FakeAgent()
    await agent.start()
    await agent.stop()
    places = {
        agent.address: agent.address.replace(":", " port ") + " (connection refused)",
        f"unix://{tmp_path}/api.sock": f"{tmp_path}/api.sock (no such file or directory)",
    }
    for address, place in places.items():
        async with AsyncClient(address) as client:
            with pytest.raises(AgentUnreachableError) as caught:
                await client.kv.put("k", "v")
        advice = "start the agent, or correct the address"
        assert str(caught.value).endswith(f"no agent is listening at {place}: {advice}")


async def test_rotated_certificates_are_used_without_restart(tmp_path: Path) -> None:
    agent = FakeAgent()
    await agent.start(tls=server_context(tmp_path))
    files = TlsFiles(ca_file=str(tmp_path / "ca.pem"), server_name="localhost")
    async with AsyncClient(f"https://{agent.address}", tls=files, config=EAGER) as client:
        await client.services()
        await agent.stop()
        await agent.start(tls=server_context(tmp_path))
        await client.services()
    await agent.stop()


@pytest.mark.parametrize(
    ("headers", "is_whole"),
    [
        ({"X-Consul-KnownLeader": "true"}, True),
        ({"X-Consul-KnownLeader": "false"}, False),
        ({"X-Consul-KnownLeader": "false", "X-Svcmesh-Alone": "true"}, True),
    ],
)
async def test_response_is_complete_if_agent_is_synced_or_alone(
    headers: dict[str, str], is_whole: bool
) -> None:
    agent = FakeAgent()
    await agent.start()
    agent.headers = headers
    transport = Transport(resolve_api_connection(agent.address))
    answer = await transport.get("/v1/health/service/web", timeout_s=30)
    assert answer.is_complete is is_whole
    assert answer.is_alone is ("X-Svcmesh-Alone" in headers)
    await transport.close()
    await agent.stop()
