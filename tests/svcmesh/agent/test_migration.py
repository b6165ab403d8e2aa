"""When an agent without `consul.servers` must not use the svcmesh servers' store, or refuses."""

import asyncio
from types import SimpleNamespace

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.agent.migration import MigrationRefusal, lacks_consul_servers
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.cluster.common.tags import is_server
from svcmesh.config import load_config
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.fakes import member


def consul(status=MemberStatus.ALIVE):
    return member("consul1", status, role="consul")


def server(state, status=MemberStatus.ALIVE):
    """Return a svcmesh server in coexistence mode that advertises the cutover state `state`."""
    return member("s1", status, role="node", svcmesh="2.0.0", svcmesh_server="1", counts=state)


WITHOUT_BLOCK = member("s2", role="consul", svcmesh="2.0.0")


def config(hcl=""):
    return load_config({"bind": "127.0.0.1", "data-dir": "/unused", "hcl": [hcl]}, [])


@pytest.mark.parametrize(
    "servers",
    [
        pytest.param([consul()], id="no svcmesh server yet"),
        pytest.param([consul(), server("0:")], id="before the cutover"),
        pytest.param([consul(MemberStatus.FAILED), server("0:")], id="Consul is down"),
        pytest.param([consul(), server("1:moving")], id="during the cutover"),
        pytest.param([consul(), server("2:consul")], id="aborted cutover"),
        pytest.param([consul(), server("3:forced")], id="forced"),
        pytest.param(
            [consul(), server("4:returned"), server("2:svcmesh", MemberStatus.FAILED)],
            id="rollback without a failed server",
        ),
    ],
)
def test_client_needs_consul_servers_while_consul_has_the_store(servers):
    assert lacks_consul_servers(config(), servers)


@pytest.mark.parametrize(
    "servers",
    [
        pytest.param([], id="alone"),
        pytest.param([WITHOUT_BLOCK], id="never migrated"),
        pytest.param([consul(), WITHOUT_BLOCK], id="stray Consul server"),
        pytest.param([consul(), server("2:svcmesh")], id="Consul started after the cutover"),
        pytest.param([consul(), server("3:returning")], id="during a rollback"),
        pytest.param([server("0:")], id="only server rebuilt with its block"),
        pytest.param([consul(MemberStatus.LEFT), server("0:")], id="rebuilt, and Consul has left"),
        pytest.param([consul(), server("0:"), server("2:svcmesh")], id="one server rebuilt"),
        pytest.param([consul(), server("0:"), WITHOUT_BLOCK], id="rebuilt after the migration"),
    ],
)
def test_client_needs_no_consul_servers_otherwise(servers):
    assert not lacks_consul_servers(config(), servers)


@pytest.mark.parametrize("hcl", ["server = true", 'consul { servers = ["127.0.0.1:8500"] }'])
def test_server_and_agent_in_coexistence_mode_are_exempt(hcl):
    assert not lacks_consul_servers(config(hcl), [consul(), server("0:")])


MIGRATED = member("app", role="node", svcmesh="2.0.0", counts="0:")
STARTING = member("s1", role="node", svcmesh="2.0.0", svcmesh_server="1")
FAILED = MemberStatus.FAILED


@in_virtual_time
@pytest.mark.parametrize(
    ("history", "is_refusing"),
    [
        pytest.param([[consul(), MIGRATED]], True, id="first host migrated"),
        pytest.param([[consul(), server("0:")]], True, id="before the cutover"),
        pytest.param([[consul(), STARTING], [consul(), server("0:")]], True, id="server starts"),
        pytest.param([[consul(), server("1:moving")]], True, id="during the cutover"),
        pytest.param([[consul(), server("4:returned")]], True, id="after a rollback"),
        pytest.param([[consul()]], False, id="no migration has begun"),
        pytest.param([[consul(FAILED), server("0:")]], False, id="no live Consul server"),
        pytest.param(
            [[consul(), server("0:")], [consul(), server("2:svcmesh")]], False, id="cut over"
        ),
        pytest.param(
            [[consul(), server("0:"), member("app", svcmesh="2.0.0", counts="2:svcmesh")]],
            False,
            id="a client remembers the cutover",
        ),
        pytest.param(
            [[consul(), MIGRATED, member("s2", FAILED, **WITHOUT_BLOCK.tags)]],
            False,
            id="a failed server had finished the migration",
        ),
        pytest.param(
            [[server("2:svcmesh")], [], [consul(), server("0:")]],
            False,
            id="server rebuilt beside a forgotten Consul server",
        ),
        pytest.param(
            [[consul(), server("2:svcmesh"), server("4:returned")]],
            False,
            id="a live server still serves svcmesh's store",
        ),
        pytest.param([[WITHOUT_BLOCK], [consul(), server("0:")]], False, id="rebuilt with a block"),
    ],
)
async def test_client_refuses_requests_only_during_a_migration(history, is_refusing):
    lan, readiness = SimpleNamespace(), Readiness(Sync.COMPLETE)
    refusal = MigrationRefusal(config(), lan, readiness)
    for members in history:
        lan.members, lan.servers = members.copy, [one for one in members if is_server(one.tags)]
        refusal.note_member_change()
        await asyncio.sleep(0.1)
    assert ("set consul.servers" in readiness.refusal) is is_refusing


def test_refusal_for_disabled_acls_takes_precedence():
    readiness = Readiness(Sync.COMPLETE)
    readiness.set_acl_refusal("acl")
    readiness.set_migration_refusal("migration")
    assert readiness.refusal == "acl"
    readiness.set_acl_refusal("")
    assert readiness.refusal == "migration"
