"""Serve a gossip pool's members by DNS. Usage: pool_nameserver.py NAME DNS_PORT [HOST:PORT ...]"""

import asyncio
import contextlib
import sys

from dnsserver import DnsConfig, DnsServer, MemoryDirectory
from gossip import Address, Event, Gossip, GossipConfig, MemberEvent, MemberStatus


async def main(name: str, dns_port: str, *peers: str) -> None:
    directory = MemoryDirectory()

    def publish(event: Event) -> None:
        if isinstance(event, MemberEvent):
            label = event.member.name.replace(".", "-")  # A node name is one DNS label.
            # A member that is leaving can become alive again without an event.
            if event.member.status in (MemberStatus.ALIVE, MemberStatus.LEAVING):
                directory.add_node(label, event.member.address.host)
            else:
                directory.remove_node(label)

    bind = Address("127.0.0.1", 0)
    async with (
        await Gossip.create(GossipConfig(), name=name, bind=bind, on_event=publish) as pool,
        DnsServer(directory, DnsConfig(domain="example.")) as server,
    ):
        if peers and not (result := await pool.join(peers)).contacted:
            sys.exit(f"cannot join: {result.errors}")
        await server.start([("127.0.0.1", int(dns_port))])
        print("members can join at", pool.address)
        print("listening on port", server.addresses[0][1], flush=True)
        await asyncio.Event().wait()


with contextlib.suppress(KeyboardInterrupt):
    sys.exit(asyncio.run(main(*sys.argv[1:])) if len(sys.argv) > 2 else __doc__)
