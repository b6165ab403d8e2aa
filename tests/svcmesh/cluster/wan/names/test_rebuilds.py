"""How long a rebuilt datacenter's clients are expected, and when they count as joined."""

from types import SimpleNamespace

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.cluster.wan.names.rebuilds import FirstClients, FormerClusters

FORMER, NEW = ("former",), ("new",)


def servers(*lineages):
    return [SimpleNamespace(store=SimpleNamespace(lineage=one)) for one in lineages]


def replaced_at_zero():
    clusters = FormerClusters()
    clusters.note_replaced("dc2", FORMER, now=0)
    return clusters


@pytest.mark.parametrize(("listed", "limit_s"), [([FORMER, NEW], 1800), ([NEW], 60)])
def test_former_cluster_is_expected_for_longer_while_its_servers_are_listed(listed, limit_s):
    clusters = replaced_at_zero()
    assert clusters.expected("dc2", servers(*listed), now=limit_s - 1) == FORMER
    assert clusters.expected("dc2", servers(*listed), now=limit_s) == ()
    assert clusters.expected("dc3", servers(*listed), now=1) == ()


@pytest.mark.parametrize(
    ("left", "listed", "expected"),
    [(FORMER, [NEW], ()), (FORMER, [FORMER, NEW], FORMER), (NEW, [], FORMER), ((), [NEW], FORMER)],
)
def test_only_the_removal_of_the_last_former_server_ends_the_wait(left, listed, expected):
    clusters = replaced_at_zero()
    clusters.note_left("dc2", left, servers(*listed))
    assert clusters.expected("dc2", servers(*listed), now=1) == expected


def test_clients_have_joined_for_good_once_each_live_one_has_a_record():
    def member(name, role="node", status=MemberStatus.ALIVE):
        return SimpleNamespace(name=name, status=status, tags={"role": role})

    members, nodes = [member("t1", "consul")], {"t1", "d1"}
    clients = FirstClients(lambda: members, SimpleNamespace(node=nodes.__contains__))
    assert not clients.have_joined()
    members += member("d1"), member("d2"), member("d3", status=MemberStatus.FAILED)
    assert not clients.have_joined()
    nodes.add("d2")
    assert clients.have_joined()
    members.append(member("d4"))
    assert clients.have_joined()
