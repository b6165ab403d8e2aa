"""Join a gossip pool and print its events. Usage: member.py NAME PORT [HOST:PORT ...]"""

import asyncio
import contextlib
import sys

from gossip import Address, Event, Gossip, GossipConfig, MemberEvent


def show(event: Event) -> None:
    if isinstance(event, MemberEvent):
        print(type(event).__name__, event.member.name, event.member.address, flush=True)


async def main(name: str, port: str, *peers: str) -> None:
    bind = Address("127.0.0.1", int(port))
    async with await Gossip.create(GossipConfig(), name=name, bind=bind, on_event=show) as pool:
        result = await pool.join(peers)
        if peers and len(pool.members()) == 1:
            sys.exit(f"cannot join: {result.errors or 'no other member has that address and port'}")
        await asyncio.Event().wait()


with contextlib.suppress(KeyboardInterrupt):
    sys.exit(asyncio.run(main(*sys.argv[1:])) if len(sys.argv) > 2 else __doc__)
