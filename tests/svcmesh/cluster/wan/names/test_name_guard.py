"""Which WAN pools a new cluster refuses, and which servers are excluded from requests."""

import asyncio
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from gossip.serf.events import MemberStatus
from gossip.types import Address
from svcmesh.cluster.wan.names.name_guard import NameGuard
from svcmesh.cluster.wan.names.name_refusal import NameRefusals
from svcmesh.cluster.wan.names.refusal_notices import REFUSAL_NOTICE, Claimant
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.wan.names.wan_members import listed, server


def guard_and_refusals(cluster="a", *, lan=(), wan=(), is_dev=False, answers=True):
    local, disk = server(1, cluster), Mock(**{"data_dir.load.return_value": None})
    config = Mock(datacenter="dc1", dev=is_dev)
    pool = Mock(gossip=Mock(local=local, peers=list), answers_pings=AsyncMock(return_value=answers))
    guard = NameGuard(config, disk, Mock(servers=lan), pool)
    guard.update(listed(local, *wan))
    return guard, NameRefusals(config, pool, guard)


def guard_of(**options):
    return guard_and_refusals(**options)[0]


def refusals_of(**options):
    return guard_and_refusals(**options)[1]


RIVAL = server(2, "b")


async def test_pool_in_which_another_cluster_has_the_name_is_refused_and_logged(caplog):
    reason = refusals_of().refusal([RIVAL])
    assert "10.0.0.2 and 10.0.0.1 both have the datacenter name dc1" in reason
    assert "set datacenter" in caplog.text


async def test_refusal_notice_is_logged_once_and_only_for_a_name_in_use(caplog):
    refusals = refusals_of()
    for name in b"", b"\xff", b"dc9", b'{"datacenter":"dc1","lineage":[]}', b"dc1", b"dc1":
        refusals.handle_notice_untrusted(REFUSAL_NOTICE + name, RIVAL.address)
    [line] = caplog.messages
    assert "10.0.0.1 and 10.0.0.2 both have the datacenter name dc1" in line


@pytest.mark.parametrize(
    ("options", "offered"),
    [
        pytest.param({"is_dev": True}, [RIVAL], id="development agent"),
        pytest.param({"cluster": ""}, [RIVAL], id="no cluster ID here"),
        pytest.param({}, [server(2, "")], id="no cluster ID there"),
        pytest.param({"cluster": "c:b"}, [RIVAL], id="recovered"),
        pytest.param({}, [server(2, "b", status=MemberStatus.FAILED)], id="failed"),
        pytest.param({}, [server(1, "b")], id="earlier run"),
        pytest.param({}, [RIVAL, server(3, "a")], id="own cluster is in the pool"),
        pytest.param({"wan": [RIVAL]}, [RIVAL], id="already a member"),
        pytest.param({"lan": [RIVAL]}, [RIVAL], id="same LAN pool"),
        pytest.param({}, [server(2, "b", "dc2"), server(3, "c", "dc2")], id="another name"),
    ],
)
def test_other_pools_are_admitted(options, offered):
    assert refusals_of(**options).refusal(offered) is None


def test_rivals_and_ambiguous_clusters_are_excluded_except_by_a_development_agent():
    others = [RIVAL, server(3, "c", "dc2"), server(4, "d", "dc2"), server(5, "e", "dc3")]
    assert guard_of(wan=others).excluded == {"s2.dc1", "s3.dc2", "s4.dc2"}
    assert guard_of(wan=others, is_dev=True).excluded == set()


@in_virtual_time
@pytest.mark.parametrize(
    ("answers", "host", "is_rival"),
    [(True, "10.0.0.4", True), (False, "10.0.0.4", False), (True, "10.0.0.3", False)],
)
async def test_refused_cluster_is_a_rival_only_if_the_holder_itself_answers(
    answers, host, is_rival
):
    guard, refusals = guard_and_refusals(wan=[server(3, "c", "dc2")], answers=answers)
    notice = msgspec.json.encode(Claimant("dc2", ("d",), ((host, 8300),)))
    refusals.handle_notice_untrusted(REFUSAL_NOTICE + notice, Address(host, 8302))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(guard.run(lambda: None), 1)
    assert guard.contested() == ({"dc2": [("c",), ("d",)]} if is_rival else {})


def test_cluster_that_has_left_does_not_keep_its_name():
    old, new = server(3, "c", "dc2"), server(4, "d", "dc2")
    guard = guard_of(wan=[old])
    guard.update(listed(new))
    assert guard.excluded == {"s4.dc2"}
    guard.update(listed(new), left=old)
    assert guard.excluded == set()


def test_server_without_a_cluster_id_is_excluded_only_beside_a_cluster_and_outside_the_lan_pool():
    local = server(2, "")
    others = [server(3, ""), server(4, "c", "dc2"), server(5, "", "dc2"), server(6, "", "dc3")]
    assert guard_of(lan=[local], wan=[local, *others]).excluded == {"s3.dc1", "s5.dc2"}
