"""When an agent without `consul.servers` must not use the svcmesh servers' store."""

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.agent.migration import lacks_consul_servers
from svcmesh.config import load_config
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
