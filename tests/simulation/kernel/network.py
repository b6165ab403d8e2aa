"""Hosts, and the network that carries packets between them."""

from random import Random
from typing import NamedTuple

from tests.simulation.kernel.scheduler import scheduler

LOOPBACK_DELAY_S = 0.00002
LAN_DELAY_S = 0.0002
WAN_DELAY_S = 0.02
JITTER_S = 0.0004
SYNC_S = 0.0005
"""The average time that a healthy disk needs to make a write durable."""

EVERYTHING, TCP, UDP = "everything", "tcp", "udp"
"""What a link can drop, apart from the traffic to one port."""
UDP_FLOW_S, TCP_FLOW_S = 30, 5 * 86400
"""How long Linux's connection tracking remembers an idle flow."""


class Connections(NamedTuple):
    """The new TCP connections to a port. Dropping them leaves those from the other side working."""

    port: int


class Host:
    """A machine with its own addresses, clocks and disk."""

    def __init__(self, name, datacenter, ip):
        self.name, self.datacenter, self.ip = name, datacenter, ip
        self.rule_name = name
        """The name by which network rules match this host. Two hosts can share their rules."""
        self.vpn_ip = None
        """The address of a second interface, which has the default route but reaches no host."""
        self.clock_offset_s = 0.0
        """The error of the time of day."""
        self.on_disk_write = lambda: None
        """Called after each system call that may have changed a file."""
        self.disk_error = 0
        """`ENOSPC` while the disk is full, and `EROFS` while it is read-only."""
        self.sync_s = SYNC_S
        self.rng = Random(scheduler.rng.random())
        self.boot_count = 0
        network.hosts[ip] = self
        self.boot()

    def __repr__(self):
        return self.name

    def __hash__(self):
        return hash(self.name)

    def boot(self):
        self.is_up = True
        self.boot_count += 1
        self.bound = {}
        """The bound sockets, by type, IP address and port."""
        # CLOCK_BOOTTIME keeps running while the host is suspended. CLOCK_MONOTONIC does not.
        self.boottime_offset_s = self.rng.uniform(20, 30) - scheduler.now
        self.monotonic_offset_s = self.boottime_offset_s

    def change_address(self, ip):
        assert ip not in network.hosts, f"{ip} is in use"
        del network.hosts[self.ip]
        self.ip, network.hosts[ip] = ip, self

    def has_address(self, ip):
        return ip == self.ip or ip == self.vpn_ip or ip.startswith("127.")

    def find_socket(self, kind, ip, port):
        return self.bound.get((kind, ip, port)) or self.bound.get((kind, "0.0.0.0", port))


class Network:
    def __init__(self):
        self.hosts = {}
        """By IP address."""
        self.dropped = {}
        """For a source and a destination name, the ports and other traffic that are dropped."""
        self.firewall = {}
        """For each blocked source and destination name, whether the firewall rejects or drops."""
        self.flows = None
        """When each flow that a stateful firewall tracks expires. None if it is stateless."""
        self.link_loss = {}
        """For a source and a destination name, the share of UDP and TCP packets that are lost."""
        self.udp_loss = 0.0
        """The share of datagrams between hosts that are lost."""
        self.wan_delay_s = WAN_DELAY_S
        """The delay between datacenters, in each direction."""
        self.link_delays_s = {}
        """Replaces `wan_delay_s` for these pairs of datacenters."""
        self.wan_stalled_until = 0.0
        """Packets between datacenters are held back until this time."""
        self.wan_mtu = None
        """If set, larger packets between datacenters are dropped without an ICMP message."""
        self.wan_rpc_bytes = 0
        """The data that has crossed between datacenters on RPC connections."""
        self.in_flight_count = 0
        self.routed_count = 0
        """The packets that hosts have addressed to other hosts, including lost ones."""
        self.digest = 0
        """A hash of the time and destination of all packets so far, to compare two runs."""

    def route(self, source, source_ip, ip, port, protocol=None, flow=()):
        """Return the host that a packet from the host `source` reaches, or None if it is lost.

        `flow` has the socket addresses of both ends, in any order.
        """
        if source.has_address(ip):
            return source
        self.routed_count += 1
        target = self.hosts.get(ip)
        if target is None or not (target.is_up and source.is_up) or source_ip != source.ip:
            return None
        link = source.rule_name, target.rule_name
        if self.firewall and not self._passes_firewall(link, protocol, flow):
            return None
        dropped = self.dropped.get(link)
        if dropped and not dropped.isdisjoint((EVERYTHING, port, protocol)):
            return None
        if protocol == UDP and self.udp_loss and source.rng.random() < self.udp_loss:
            return None
        if link in self.link_loss and source.rng.random() < self.link_loss[link]:
            return None
        return target

    def _passes_firewall(self, link, protocol, flow):
        if self.flows is None:
            return link not in self.firewall
        key = frozenset(flow)
        if link in self.firewall and self.flows.get(key, 0) <= scheduler.now:
            return False
        self.flows[key] = scheduler.now + (TCP_FLOW_S if protocol == TCP else UDP_FLOW_S)
        return True

    def drop_for(self, duration_s, link, traffic):
        """Drop some traffic from a source to a destination name, for a limited time."""

        def restore():
            if remaining := self.dropped.pop(link, set()) - {traffic}:
                self.dropped[link] = remaining

        self.dropped.setdefault(link, set()).add(traffic)
        scheduler.after(duration_s, restore)

    def drops_connections(self, source, target, port):
        return Connections(port) in self.dropped.get((source.rule_name, target.rule_name), ())

    def is_cut(self, first, second):
        """Return whether all packets between two hosts are dropped, in at least one direction."""
        return any(EVERYTHING in self.dropped.get(link, ()) for link in _links(first, second))

    def is_open(self, first, second):
        """Return whether all packets between two hosts arrive."""
        return not self.udp_loss and not any(
            link in rules
            for link in _links(first, second)
            for rules in (self.dropped, self.firewall, self.link_loss)
        )

    def is_rejected(self, source, ip):
        """Return whether a firewall answers the packets to `ip` as if the port were closed."""
        target = self.hosts.get(ip)
        return bool(target and self.firewall.get((source.rule_name, target.rule_name)))

    def fits(self, source, target, packet_bytes):
        is_limited = self.wan_mtu and source.datacenter != target.datacenter
        return not is_limited or packet_bytes <= self.wan_mtu

    def delay_s(self, source, target):
        if source is target:
            return LOOPBACK_DELAY_S
        base_s = LAN_DELAY_S
        if source.datacenter != target.datacenter:
            link = frozenset((source.datacenter, target.datacenter))
            base_s = self.link_delays_s.get(link, self.wan_delay_s)
            base_s += max(0.0, self.wan_stalled_until - scheduler.now)
        return base_s + source.rng.random() * JITTER_S

    def send(self, arrives_at, address, deliver, *args):
        """Call `deliver` when a packet to `address` arrives."""
        self.in_flight_count += 1
        self.digest = hash((self.digest, arrives_at, address))
        scheduler.at(arrives_at, self._arrive, deliver, args)

    def _arrive(self, deliver, args):
        self.in_flight_count -= 1
        deliver(*args)


def _links(first, second):
    return (first.rule_name, second.rule_name), (second.rule_name, first.rule_name)


network = Network()
