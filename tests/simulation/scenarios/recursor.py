"""A recursor on the simulated network."""

import dnslib

from tests.simulation.clients import Query
from tests.simulation.kernel.network import Host
from tests.simulation.kernel.sockets import UdpSocket


class Recursor:
    """A DNS server that calls every address `outside.example`."""

    IP = "10.1.9.1"
    ANSWER = ("NOERROR", ["outside.example."])

    def __init__(self, cluster):
        self._cluster, self._socket = cluster, UdpSocket(host=Host("r1", "dc1", self.IP))
        self._socket.bind(("0.0.0.0", 53))

    def reverse_lookup(self, agent, address):
        """Return the agent's answer for an address, and respond if the agent asks this server."""
        name = ".".join(reversed(address.split("."))) + ".in-addr.arpa"
        query = Query(agent, name, "PTR")
        self._cluster.advance(0.1)
        if self._socket.is_readable():
            packet, source = self._socket.recvfrom(4096)
            reply = dnslib.DNSRecord.parse(packet).reply()
            reply.add_answer(*dnslib.RR.fromZone(f"{name} 60 PTR outside.example."))
            self._socket.sendto(reply.pack(), source)
        return query.wait()
