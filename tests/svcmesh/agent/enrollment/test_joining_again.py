"""`svcmesh init` against a real server, on a host that has joined before."""

import asyncio
import json
from pathlib import Path

import pytest

from cli.commands.init import steps
from cli.commands.init.options import Options
from cli.errors import ApiError, CommandError
from svcmesh.acl.join_tokens import JoinToken, agent_accessor, replication_accessor
from svcmesh.config import load_config
from svcmesh.net.rpc import ErrorCode, RpcError
from tests.support.networks import OWN_ADDRESS
from tests.svcmesh.agent.enrollment.node_names import member
from tests.svcmesh.agent.enrollment.server import running_server


@pytest.fixture(autouse=True)
def shared_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `init` run on the address of the server, because it starts no agent here."""
    monkeypatch.setattr("cli.commands.init.network._check_listener", lambda *_: None)


@pytest.fixture(autouse=True)
def unchanged_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep even a faulty or mutated `init` from creating a user or a unit on this host."""
    monkeypatch.delattr(steps.single_file, "create_user")
    monkeypatch.delattr(steps.single_file, "install_unit")


async def init(folder: Path, token: JoinToken) -> str:
    """Join as the client web1, and return the agent token that was written."""
    (folder / "token").write_text(token.reveal())
    (folder / "etc/svcmesh.hcl").unlink(missing_ok=True)
    options = Options(
        join=(OWN_ADDRESS,),
        join_token_file=str(folder / "token"),
        config_dir=folder / "etc",
        data_dir=folder / "web1",
        node="web1",
        bind=OWN_ADDRESS,
        no_start=True,
    )
    await asyncio.to_thread(steps.set_up, options)
    return load_config({}, [folder / "etc"]).acl.tokens.agent


@pytest.mark.parametrize("is_finished", [True, False])
async def test_saved_secret_is_used_only_while_its_token_exists(
    tmp_path: Path, is_finished: bool
) -> None:
    state_file = tmp_path / "etc/private/init.state"

    async def join_again() -> str:
        state = json.loads(state_file.read_text()) | {"is_finished": is_finished}
        state_file.write_text(json.dumps(state))
        return await init(tmp_path, token)

    async with running_server(tmp_path) as server:
        token = await server.token("client")
        first = await init(tmp_path, token)
        assert await join_again() == first
        await server.http("DELETE", f"/v1/acl/token/{agent_accessor('web1', 'dc1')}")
        second = await join_again()
        assert await server.http("GET", "/v1/acl/token/self", token=second)
        with pytest.raises(ApiError, match="ACL not found"):
            await server.http("GET", "/v1/acl/token/self", token=first)


async def test_only_an_ephemeral_host_leaves_at_shutdown(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server:
        ephemeral, permanent = [
            await server.token("client", Ephemeral=one) for one in (True, False)
        ]
        # After a permanent join token, the host stays permanent.
        for token, expected in zip(
            (ephemeral, ephemeral, permanent, ephemeral), (True, True, False, False), strict=True
        ):
            await init(tmp_path, token)
            config = load_config({}, [tmp_path / "etc"])
            assert (config.leave_on_shutdown, config.rejoin_after_leave) == (expected, expected)
            assert not config.leave_on_terminate


async def test_superseded_secret_is_not_used_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_server(tmp_path) as server:
        token = await server.token("client", Ephemeral=True)
        first = await init(tmp_path, token)
        pool, members = server.agent.parts.lan.pool, [member("alive", "web1")]
        with monkeypatch.context() as patch:
            own = pool.members
            patch.setattr(pool, "members", lambda: [*own(), *members])
            with pytest.raises(RpcError) as waiting:
                await server.join(token, "web1")
            assert waiting.value.code == ErrorCode.BUSY
            members = [member("failed", "web1")]
            await server.join(token, "web1")
            assert await init(tmp_path, token) != first


async def test_interrupted_datacenter_gets_a_new_replication_secret_if_its_token_was_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise CommandError("interrupted")

    async def attempt() -> str:
        with pytest.raises(CommandError, match="interrupted"):
            await asyncio.to_thread(steps.set_up, options)
        return (await server.http("GET", path))["SecretID"]

    monkeypatch.setattr(steps, "temporary_agent", interrupt)
    path = f"/v1/acl/token/{replication_accessor('dc2')}"
    options = Options(
        join_wan=(OWN_ADDRESS,),
        datacenter="dc2",
        config_dir=tmp_path / "etc",
        data_dir=tmp_path / "t1",
        node="t1",
        bind=OWN_ADDRESS,
        no_start=True,
    )
    async with running_server(tmp_path) as server:
        monkeypatch.setenv("SVCMESH_JOIN_TOKEN", (await server.token("datacenter")).reveal())
        first = await attempt()
        assert await attempt() == first
        await server.http("DELETE", path)
        assert await attempt() != first
