"""What a real server hands out for a join token, and what it refuses."""

import asyncio
import gzip
import logging
from base64 import b64encode
from pathlib import Path

import pytest
from msgspec.structs import replace

from cli.commands.init.host import new_secret
from cli.errors import ApiError
from svcmesh.acl.join_tokens import JoinRole, agent_accessor
from svcmesh.agent.enrollment.endpoint import SharedReads
from svcmesh.agent.enrollment.messages import Grant
from svcmesh.lib.loop.write_steps import abandon
from svcmesh.net.rpc import RpcError, serving
from svcmesh.net.tls.cluster_ca import create_cluster_ca
from tests.support.patience import until
from tests.support.virtual import run
from tests.svcmesh.agent.enrollment.server import LAN_KEY, MANAGEMENT, WAN_KEY, running_server


async def test_client_token_yields_no_server_privileges(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        token, secret = await server.token("client"), new_secret()
        grant = await server.join(token, "web1", secret)
        assert grant == Grant("dc1", server.ca.certificate, LAN_KEY, grant.lan_addresses, None)
        own = await server.http("GET", "/v1/acl/token/self", token=secret)
        assert own["NodeIdentities"] == [{"NodeName": "web1", "Datacenter": "dc1"}]
        assert own["Local"]
        assert not own.get("Policies")
        assert token.id in own["Description"]
        # The holder can edit the role in the token's text, also when repeating a request.
        for role, name in ((JoinRole.SERVER, "web1"), (JoinRole.DATACENTER, "dc2")):
            with pytest.raises(RpcError, match="has the role client"):
                await server.join(replace(token, role=role), name, secret)


async def test_client_token_yields_no_other_identity(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        token, first = await server.token("client"), new_secret()
        await server.join(token, "web1", first)
        identity = {"NodeName": "manual", "Datacenter": "dc1"}
        manual = await server.http("PUT", "/v1/acl/token", {"NodeIdentities": [identity]})
        await server.http("PUT", "/v1/catalog/register", {"Node": "DB", "Address": "10.0.0.9"})
        for name, secret, error in (
            ("s1", None, "live node"),
            ("S1", None, "only a-z"),
            ("web1", None, "acl token delete"),
            ("manual", None, manual["AccessorID"]),
            ("db", None, "external node"),
            ("web2", first, "not in use"),
            ("web2", MANAGEMENT, "not in use"),
            ("web2", manual["AccessorID"], "not in use"),
            ("web2", agent_accessor("web3", "dc1"), "random UUID"),
            ("web2", "", "random UUID"),
        ):
            with pytest.raises(RpcError, match=error):
                await server.join(token, name, secret)
        assert await server.join(token, "web1", first)


async def test_server_and_datacenter_tokens_yield_the_ca_key(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        secrets = (await server.join(await server.token("server"), "s2")).server
        assert secrets is not None
        assert (secrets.ca_key, secrets.wan_key) == (server.ca.key, WAN_KEY)
        token, secret = await server.token("datacenter"), new_secret()
        assert not (await server.join(token, "dc2", secret)).lan_key
        assert await server.join(token, "dc2", secret)
        needs = (
            '[{"Resource": "acl", "Access": "write"}, {"Resource": "operator", "Access": "write"}]'
        )
        results = await server.http("POST", "/v1/internal/acl/authorize", needs, token=secret)
        assert [result["Allow"] for result in results] == [True, True]
        for name in ("dc1", "dc2"):
            with pytest.raises(RpcError, match="-datacenter"):
                await server.join(token, name)


async def test_datacenter_that_disconnects_gets_both_its_policy_and_its_token(
    tmp_path, monkeypatch
):
    async def write_and_disconnect(command):
        result = await write(command)
        joining.cancel()
        await until(lambda: abandoned)
        written.append(command)
        return result

    written, abandoned = [], []
    monkeypatch.setattr(serving, "abandon", lambda task: abandoned.append(task) or abandon(task))
    async with running_server(tmp_path) as server:
        token, secret = await server.token("datacenter"), new_secret()
        write = server.agent.parts.store.service.write
        monkeypatch.setattr(server.agent.parts.store.service, "write", write_and_disconnect)
        joining = asyncio.create_task(server.join(token, "dc2", secret))
        await until(lambda: len(written) == 2)
        assert (await server.http("GET", "/v1/acl/token/self", token=secret))["Policies"]


async def test_invalid_join_token_creates_nothing(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        valid, revoked = await server.token("client", TTL=0), await server.token("client")
        expired = await server.token("client", TTL="1ms")
        await server.http("DELETE", f"/v1/acl/join-token/{revoked.id}")
        before = await server.http("GET", "/v1/acl/tokens")
        for token, error in (
            (revoked, "revoked or mistyped"),
            (replace(valid, secret=revoked.secret), "revoked or mistyped"),
            (replace(expired, secret=valid.secret), "revoked or mistyped"),
            (replace(valid, id="\n"), "hexadecimal"),
            (expired, "expired at"),
        ):
            with pytest.raises(RpcError, match=error):
                await server.join(token, "web1")
        assert await server.http("GET", "/v1/acl/tokens") == before
        with pytest.raises(ApiError, match="ACL not found"):
            await server.http("GET", "/v1/acl/tokens", token=valid.secret)


async def test_one_of_two_racing_hosts_gets_the_name(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        token = await server.token("client")
        joins = (server.join(token, "web1") for _ in range(4))
        results = await asyncio.gather(*joins, return_exceptions=True)
        assert sorted(type(one).__name__ for one in results) == ["Grant", *3 * ["RpcError"]]


async def test_rotating_the_ca_invalidates_join_tokens(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        token, new = await server.token("server"), create_cluster_ca()
        (tmp_path / "ca.pem").write_bytes(server.ca.certificate + new.certificate)
        (tmp_path / "ca-key.pem").write_bytes(new.key)
        await server.reload()
        with pytest.raises(RpcError, match="different CA"):
            await server.join(token, "s2")
        grant = await server.join(await server.token("client"), "web1")
        assert grant.ca_certificates == server.ca.certificate + new.certificate
        listed = await server.http("GET", "/v1/acl/join-tokens")
        assert [one["Invalidated"] for one in listed] == [True, False]
        overview = await server.http("GET", "/v1/agent/overview")
        assert f"for a different CA: {token.id}'" in str(overview)


async def test_insecure_server_names_what_is_missing(tmp_path: Path) -> None:
    async with running_server(tmp_path, encrypt_wan="") as server:
        created = await server.http("PUT", "/v1/acl/join-token", {"Role": "client"})
        assert "LAN key" in created["Warnings"][0]
        token = await server.token("client")
        await server.reload(verify_incoming=False, acl={"enforce": False})
        with pytest.raises(RpcError, match=r"s1 needs verify_incoming, acl\.enforce"):
            await server.join(token, "web1")
        with pytest.raises(ApiError, match=r"s1 needs verify_incoming, acl\.enforce"):
            await server.token("client")


async def test_api_validates_requests_and_lists_no_secrets(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        for body, error in (
            ({}, "Role"),
            ({"Role": "server", "Ephemeral": True}, "Ephemeral"),
            ({"Role": "client", "TTL": "-1s"}, "TTL"),
            ({"Role": "client", "Description": 257 * "x"}, "Description"),
            ({"Role": "client", 400_000 * "x": 1}, 'unknown field "x{200}..."$'),
            (
                {"Role": "client", "TTL": "1" + 400_000 * "x"},
                '"x{200}..." in duration "1x{199}..."$',
            ),
        ):
            with pytest.raises(ApiError, match=f"400.*{error}"):
                await server.http("PUT", "/v1/acl/join-token", body)
        token = await server.token("client", TTL=0, Ephemeral=True)
        (listed,) = await server.http("GET", "/v1/acl/join-tokens")
        assert (listed["ID"], listed["Ephemeral"], listed["ExpirationTime"]) == (
            token.id,
            True,
            None,
        )
        assert token.secret not in str(listed)
        with pytest.raises(ApiError, match="403"):
            await server.http("GET", "/v1/acl/join-tokens", token="")


async def test_secrets_are_not_in_raft_snapshots_logs_or_http_responses(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    async with running_server(tmp_path) as server:
        token, secret = await server.token("server"), new_secret()
        grant = await server.join(token, "s2", secret)
        with pytest.raises(RpcError) as refusal:
            await server.join(token, "s3", secret)
        await server.reload()
        snapshot = await server.http("GET", "/v1/snapshot")
        paths = ("agent/self", "agent/host", "agent/overview", "acl/tokens", "acl/join-tokens")
        responses = [await server.http("GET", f"/v1/{path}") for path in paths]
    stored = [path.read_bytes() for path in (tmp_path / "data").rglob("*") if path.is_file()]
    stored.append(gzip.decompress(snapshot))
    shown = f"{caplog.text} {responses} {refusal.value} {grant} {grant.server} {token}".encode()
    assert token.id.encode() in stored[-1]
    for content in (shown, *stored):
        # The start of the key's first line is the same for all keys, but its end is not.
        assert server.ca.key.splitlines()[1][-40:] not in content
        assert token.secret.encode() not in content
    assert secret.encode() not in shown


async def test_unauthenticated_callers_share_reads_and_write_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_server(tmp_path) as server:
        wrong = replace(await server.token("client"), secret="wrong")
        store, reads = server.agent.parts.store, list[object]()
        read = store.service.wait_until_current
        monkeypatch.setattr(
            store.service, "wait_until_current", lambda mode: reads.append(mode) or read(mode)
        )
        index = (await store.access.read()).index
        joins = (server.join(wrong, f"web{number}") for number in range(20))
        results = await asyncio.gather(*joins, return_exceptions=True)
        assert all("revoked or mistyped" in str(result) for result in results)
        assert 0 < len(reads) < 10
        assert {str(mode) for mode in reads} == {"consistent"}
        assert (await store.access.read()).index == index


def test_shared_read_starts_after_its_callers_and_at_a_bounded_rate() -> None:
    started: list[float] = []

    async def scenario() -> None:
        now = asyncio.get_running_loop().time

        async def read() -> None:
            started.append(now())
            await asyncio.sleep(0.05)

        async def call(delay_s: float) -> None:
            await asyncio.sleep(delay_s)
            called_at = now()
            await reads.wait()
            assert any(called_at <= at <= now() - 0.049 for at in started)

        reads = SharedReads(read)
        await asyncio.gather(*(call(number / 500) for number in range(500)))

    run(scenario())
    assert len(started) <= 11


async def test_raft_peer_keeps_its_name_when_gossip_has_forgotten_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_server(tmp_path) as server:
        token, store = await server.token("client"), server.agent.parts.store
        await until((tmp_path / "data/raft/servers.json").exists)
        monkeypatch.setattr(server.agent.parts.lan.pool, "members", lambda: ())
        monkeypatch.setattr(store, "known_servers", lambda: ())
        with pytest.raises(RpcError, match="belongs to a Raft peer"):
            await server.join(token, "s1")


async def test_client_token_yields_no_wan_key_after_a_key_rotation(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        new = b"n" * 32
        for method in ("POST", "PUT"):
            await server.http(method, "/v1/operator/keyring", {"Key": b64encode(new).decode()})
        assert (await server.join(await server.token("client"), "web1")).lan_key == new
        rings = await server.http("GET", "/v1/operator/keyring?wan")
        assert [*rings[0]["Keys"]] == [b64encode(WAN_KEY).decode()]


@pytest.mark.parametrize(("role", "name"), [("client", "web1"), ("datacenter", "dc2")])
async def test_secret_of_a_deleted_token_is_refused(tmp_path: Path, role: str, name: str) -> None:
    """`svcmesh init` 1.1.0 sends its saved secret without asking whether the token exists."""
    async with running_server(tmp_path) as server:
        token, secret = await server.token(role), new_secret()
        await server.join(token, name, secret)
        own = await server.http("GET", "/v1/acl/token/self", token=secret)
        await server.http("DELETE", f"/v1/acl/token/{own['AccessorID']}")
        with pytest.raises(RpcError, match="cannot be used again"):
            await server.join(token, name, secret)
        assert await server.join(token, name)


async def test_every_role_adopts_the_servers_restriction_of_envoy_configuration(tmp_path):
    acl = {"enabled": True, "restrict_envoy_config": True, "tokens": {"master": MANAGEMENT}}
    async with running_server(tmp_path, acl=acl | {"default_policy": "deny"}) as server:
        for role in "client", "server", "datacenter":
            grant = await server.join(await server.token(role), f"new-{role}", new_secret())
            assert grant.restricts_envoy_config
