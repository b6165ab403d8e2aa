"""Each condition for admitting a host, on a server whose store and gossip pools are fakes."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from cli.commands.init.host import new_secret
from gossip.serf.events import MemberStatus
from gossip.types import Address
from svcmesh.acl import join_tokens
from svcmesh.acl.agent_tokens import TokenKind
from svcmesh.acl.join_tokens import JoinRole, JoinTokenRecord, agent_accessor, hash_secret
from svcmesh.acl.records import NodeIdentity, Token, encode_record
from svcmesh.agent.enrollment.endpoint import Enrollment
from svcmesh.agent.enrollment.messages import Grant, HasAclToken, Hello, Join
from svcmesh.agent.enrollment.names import UNSEEN_S
from svcmesh.net.rpc import ErrorCode, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclSet, AnyCommand, JoinTokenCreate, JoinTokenDelete
from svcmesh.store.state.machine import StoreState
from tests.support.virtual import in_virtual_time

CLIENT, EPHEMERAL, SERVER, DATACENTER = TOKENS = [
    JoinTokenRecord(f"0000000{n}", JoinRole(role), hash_secret("s"), "pin", is_ephemeral=n == 1)
    for n, role in enumerate(("client", "client", "server", "datacenter"))
]
Fake = SimpleNamespace


class Pool:
    def __init__(self, key: bytes) -> None:
        self.keys: Any = Fake(keys=[key])
        self.is_started, self._members = True, list[Any]()

    def members(self) -> list[Any]:
        assert self.is_started
        return self._members

    def add(self, name: str, status: str = "alive", **tags: str) -> None:
        """Add a member whose host name is its node name."""
        address = Address(name, 1)
        self._members.append(
            Fake(name=name, status=MemberStatus(status), address=address, tags=tags)
        )


class Server:
    """The leader `s1` of the primary datacenter `dc1`, with all settings that join tokens need."""

    def __init__(self, *, has_wan: bool = True) -> None:
        self.state, self.lan, self.wan = StoreState(), Pool(b"lan"), Pool(b"wan")
        self.raft_peers: list[str] = []
        self.unapplied: list[AnyCommand] = []
        """Committed writes, which this server applies before its next write or consistent read."""
        self.agent_tokens = {TokenKind.REPLICATION: "replication"}
        self.certificate = Fake(ca=Fake(pin="pin", trusted=b"", export_key=lambda: b"key"))
        self.config = Fake(
            node_name="s1", datacenter="dc1", primary_datacenter="dc1", replicates_acls=False,
            encrypt_verify_incoming=True, encrypt_verify_outgoing=True,
            acl=Fake(
                enabled=True, default_policy="deny", enforce=True, restrict_envoy_config=False,
            ),
            tls=Fake(
                issues_certificates=True, verify_server_hostname=True,
                internal_rpc=Fake(verify_incoming=True),
            ),
        )  # fmt: skip
        server = Fake(
            state=self.state,
            cluster=Fake(member_names=lambda: self.raft_peers),
            consensus=Fake(is_leader=True, is_established_leader=True, raft=Fake(term=1)),
        )
        self.enrollment = Enrollment(
            lambda: self.config,
            self.certificate,
            Fake(server=server, service=self),
            Fake(external_node=lambda _: None),
            self.lan,
            self.wan if has_wan else None,
            self.agent_tokens,
        )
        for record in TOKENS:
            self.apply(JoinTokenCreate(record))

    def apply(self, command: AnyCommand) -> Any:
        outcome, result = self.state.apply(self.state.index + 1, encode_command(command, wall_ms=1))
        assert outcome == "ok"
        return result

    async def wait_until_current(self, _: object = None) -> None:
        while self.unapplied:
            self.apply(self.unapplied.pop(0))

    async def write(self, command: AnyCommand) -> Any:
        assert TOKEN.get() is None, "the server must write on its own behalf"
        await self.wait_until_current()
        return self.apply(command)

    async def join(self, used: JoinTokenRecord, name: str = "web", secret: str = "") -> Grant:
        TOKEN.set("")
        request = Join(used.id, "s", used.role, name, secret or new_secret())
        return await self.enrollment.methods[Join.METHOD].handler(request, 1.0)

    def agent_token(self) -> Token:
        return self.state.part(AclComponent).get(Token, agent_accessor("web", "dc1"))


def token_of_web(secret: str) -> AclSet:
    token = Token(agent_accessor("web", "dc1"), secret, nodes=(NodeIdentity("web", "dc1"),))
    return AclSet(encode_record(token), 0)


@in_virtual_time
async def test_revocation_that_this_server_has_not_applied_yet_is_respected() -> None:
    server = Server()
    server.unapplied.append(JoinTokenDelete([CLIENT.id]))
    with pytest.raises(RpcError, match="revoked"):
        await server.join(CLIENT)


@in_virtual_time
async def test_rejected_request_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(RpcError):
        await Server().join(replace(CLIENT, id="0000000f"))
    assert "Join token 0000000f is not valid" in caplog.text


@pytest.mark.parametrize("holder", ["a Raft peer", "a live node"])
@in_virtual_time
async def test_name_is_in_use_in_every_spelling(holder: str) -> None:
    server = Server()
    (server.raft_peers.append if holder == "a Raft peer" else server.lan.add)("Web")
    with pytest.raises(RpcError, match=f"belongs to {holder}"):
        await server.join(CLIENT, "web")


@in_virtual_time
async def test_expired_acl_token_does_not_keep_a_name() -> None:
    server = Server()
    expired = Token("old", new_secret(), nodes=(NodeIdentity("web", "dc1"),), expires_ns_utc=10**9)
    server.apply(AclSet(encode_record(expired), 0))
    assert (await server.join(CLIENT)).lan_key == b"lan"


@pytest.mark.parametrize("first", [CLIENT, EPHEMERAL], ids=["permanent", "ephemeral"])
@pytest.mark.parametrize("second", [CLIENT, EPHEMERAL], ids=["permanent", "ephemeral"])
@in_virtual_time
async def test_host_that_joins_again_stays_ephemeral_only_if_both_tokens_are(
    first: JoinTokenRecord, second: JoinTokenRecord
) -> None:
    server, secret = Server(), new_secret()
    assert (await server.join(first, secret=secret)).is_ephemeral == first.is_ephemeral
    before, expected = server.agent_token(), first.is_ephemeral and second.is_ephemeral
    assert (await server.join(second, secret=secret)).is_ephemeral == expected
    assert join_tokens.is_ephemeral(server.agent_token(), "dc1") == expected
    assert (server.agent_token() == before) == (first.is_ephemeral == expected)


@in_virtual_time
async def test_new_ephemeral_host_replaces_one_that_the_leader_has_not_seen_for_long() -> None:
    server, secret = Server(), new_secret()
    await server.join(EPHEMERAL)
    with pytest.raises(RpcError, match="belongs to a node"):
        await server.join(EPHEMERAL)
    await asyncio.sleep(UNSEEN_S)
    await server.join(EPHEMERAL, secret=secret)
    assert server.agent_token().secret == secret


@pytest.mark.parametrize("winner", ["this host", "another host", "a token that is gone again"])
@in_virtual_time
async def test_host_that_loses_the_write_is_admitted_only_if_its_own_attempt_won(
    winner: str,
) -> None:
    server, secret = Server(), new_secret()

    async def lose(_: AnyCommand) -> int:
        if winner.endswith("host"):
            server.unapplied.append(token_of_web(secret if winner == "this host" else new_secret()))
        return 0

    server.write = lose
    if winner == "this host":
        assert await server.join(CLIENT, secret=secret)
    else:
        with pytest.raises(RpcError, match="just taken this name"):
            await server.join(CLIENT, secret=secret)


@pytest.mark.parametrize(
    ("name", "secret", "error"),
    [
        ("dc1", "", "other than dc1"),
        ("dc2.dc1", "", "valid name"),
        ("dc2", "guessable", "random UUID"),
        ("dc3", "", "exists already"),
    ],
)
@in_virtual_time
async def test_datacenter_needs_a_free_valid_name_and_a_random_secret(
    name: str, secret: str, error: str
) -> None:
    server = Server()
    server.wan.add("s3.DC3", dc="DC3")
    with pytest.raises(RpcError, match=error):
        await server.join(DATACENTER, name, secret)


@in_virtual_time
async def test_grant_lists_only_the_other_live_servers() -> None:
    server = Server()
    for name, status in (("s1", "alive"), ("s2", "alive"), ("s3", "failed")):
        server.lan.add(name, status, role="consul")
    server.lan.add("client", role="node")
    server.apply(token_of_web(secret := new_secret()))
    server.lan.add("web", role="consul")
    assert (await server.join(SERVER, "web", secret)).lan_addresses == ("s1:1", "s2:1")


@in_virtual_time
async def test_server_gets_remote_wan_addresses_and_failed_ones_only_as_a_last_resort() -> None:
    server = Server()

    async def addresses(name: str) -> tuple[str, ...]:
        return (await server.join(SERVER, name)).server.wan_addresses

    server.wan.add("local", dc="dc1")
    server.wan.add("failed", "failed", dc="dc2")
    server.wan.add("left", "left", dc="dc2")
    assert await addresses("s2") == ("failed:1",)
    server.wan.add("alive", dc="dc2")
    assert await addresses("s3") == ("alive:1",)
    server.wan.is_started = False
    assert await addresses("s4") == ()


@in_virtual_time
async def test_server_without_wan_gossip_admits_servers_but_no_datacenter() -> None:
    server = Server(has_wan=False)
    secrets = (await server.join(SERVER)).server
    assert (secrets.wan_key, secrets.wan_addresses) == (b"", ())
    assert not server.enrollment.shares_gossip_key
    with pytest.raises(RpcError, match="needs encrypted WAN gossip"):
        await server.join(DATACENTER, "dc2")


@in_virtual_time
async def test_only_a_secondary_datacenter_hands_out_its_replication_token() -> None:
    server = Server()
    assert (await server.join(SERVER, "s2")).server.replication_token == ""
    server.config.replicates_acls = True
    assert (await server.join(SERVER, "s3")).server.replication_token == "replication"


@in_virtual_time
async def test_secondary_datacenter_without_a_replication_token_admits_only_clients() -> None:
    server = Server()
    server.agent_tokens[TokenKind.REPLICATION] = ""
    assert await server.join(SERVER, "s2")
    server.config.replicates_acls = True
    assert await server.join(CLIENT)
    with pytest.raises(RpcError, match=r"needs acl\.tokens\.replication"):
        await server.join(SERVER, "s3")
    with pytest.raises(RpcError, match="only the primary datacenter"):
        await server.join(DATACENTER, "dc3")


@pytest.mark.parametrize(
    ("path", "value", "missing"),
    [
        ("certificate.ca", None, "ca_key_file"),
        ("config.tls.issues_certificates", False, "auto_encrypt.allow_tls"),
        ("config.tls.internal_rpc.verify_incoming", False, "verify_incoming"),
        ("config.tls.verify_server_hostname", False, "verify_server_hostname"),
        ("config.encrypt_verify_incoming", False, "enforced gossip encryption"),
        ("config.encrypt_verify_outgoing", False, "enforced gossip encryption"),
        ("lan.keys", None, "enforced gossip encryption"),
        ("config.acl.enabled", False, "acl.enabled"),
        ("config.acl.default_policy", "allow", "acl.default_policy"),
        ("config.acl.enforce", False, "acl.enforce"),
        ("config.datacenter", 64 * "d", "a datacenter name"),
    ],
)
@in_virtual_time
async def test_server_that_lacks_one_protection_admits_no_host(
    path: str, value: object, missing: str
) -> None:
    server = owner = Server()
    *parents, name = path.split(".")
    for parent in parents:
        owner = getattr(owner, parent)
    setattr(owner, name, value)
    with pytest.raises(RpcError, match=f"s1 needs {missing}"):
        await server.join(CLIENT)


@in_virtual_time
async def test_gossip_key_is_shared_while_the_wan_pool_still_accepts_the_lan_key() -> None:
    server = Server()
    assert not server.enrollment.shares_gossip_key
    server.wan.keys.keys.append(b"lan")
    assert server.enrollment.shares_gossip_key


@pytest.mark.parametrize("used", [CLIENT, DATACENTER], ids=["client", "datacenter"])
@in_virtual_time
async def test_only_a_valid_join_token_learns_whether_a_secret_is_current(
    used: JoinTokenRecord,
) -> None:
    server, secret = Server(), new_secret()

    async def has_token(acl_secret: str, join_secret: str = "s") -> bool:
        request = HasAclToken(Join(used.id, join_secret, used.role, "web", acl_secret))
        return await server.enrollment.methods[request.METHOD].handler(request, 1.0)

    assert not await has_token(secret)
    await server.join(used, "web", secret)
    assert (await has_token(secret), await has_token(new_secret())) == (True, False)
    with pytest.raises(RpcError, match="revoked or mistyped"):
        await has_token(secret, "wrong")


@in_virtual_time
async def test_error_is_temporary_only_if_the_live_holder_of_its_name_can_be_replaced() -> None:
    server = Server()
    server.lan.add("db")
    await server.join(EPHEMERAL)
    server.lan.add("web")
    for used, code in ((EPHEMERAL, ErrorCode.BUSY), (CLIENT, ErrorCode.REFUSED)):
        with pytest.raises(RpcError) as refused:
            await server.join(used)
        assert refused.value.code == code


@in_virtual_time
async def test_server_without_the_ca_key_responds_with_no_certificate() -> None:
    server = Server()
    server.certificate.ca = None
    greeting = await server.enrollment.methods[Hello.METHOD].handler(Hello(), 1.0)
    assert (greeting.ca_certificate, server.enrollment.pin) == (b"", "")


@in_virtual_time
async def test_only_unexpired_tokens_of_another_ca_are_reported_as_invalidated() -> None:
    server = Server()
    for id_, expires_ns in ("0000000a", 0), ("0000000b", 1):
        server.apply(JoinTokenCreate(replace(CLIENT, id=id_, pin="old", expires_ns_utc=expires_ns)))
    assert server.enrollment.invalidated_ids() == ["0000000a"]
