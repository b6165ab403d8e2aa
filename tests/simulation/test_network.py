"""Tests of the simulated network's stateful firewalls and lossy links."""

from contextlib import suppress

import pytest

from tests.simulation.kernel.network import UDP_FLOW_S
from tests.simulation.kernel.sockets import TcpSocket, UdpSocket


def bound(socket_type, host):
    sock = socket_type(host=host)
    sock.bind((host.ip, 0))
    return sock


def arrives(cluster, sender, receiver):
    receiver.received.clear()
    sender.sendto(b"ping", receiver.local)
    cluster.advance(0.1)
    return bool(receiver.received)


def connects(cluster, source, target):
    listener = bound(TcpSocket, target)
    listener.listen()
    with suppress(BlockingIOError):
        TcpSocket(host=source).connect(listener.local)
    cluster.advance(0.1)
    return bool(listener.received)


def test_stateful_firewall_passes_udp_replies_until_the_flow_expires(cluster):
    inside, outside = (bound(UdpSocket, host) for host in cluster.add("c1 c2"))
    cluster.set_firewall("outbound-only", is_stateful=True)

    assert not arrives(cluster, outside, inside)
    assert arrives(cluster, inside, outside)
    assert arrives(cluster, outside, inside)
    assert not arrives(cluster, bound(UdpSocket, outside.host), inside)
    cluster.advance(UDP_FLOW_S)
    assert not arrives(cluster, outside, inside)


@pytest.mark.parametrize("is_stateful", [False, True])
def test_only_a_stateful_firewall_allows_outgoing_connections(cluster, is_stateful):
    inside, outside = cluster.add("c1 c2")
    cluster.set_firewall("outbound-only", is_stateful=is_stateful)

    assert connects(cluster, inside, outside) == is_stateful
    assert not connects(cluster, outside, inside)


def test_lossy_link_loses_udp_and_tcp_packets_until_it_heals(cluster):
    hosts = cluster.add("c1 c2")
    sockets = [bound(UdpSocket, host) for host in hosts]
    cluster.lose_packets(*hosts, 0.5)

    assert {arrives(cluster, *sockets) for _ in range(50)} == {False, True}
    assert {connects(cluster, *hosts) for _ in range(50)} == {False, True}
    cluster.heal()
    assert all(arrives(cluster, *sockets) for _ in range(50))
