"""Measure how long announcing a silent host occupies the event loop, with encryption.

One real member announces eight silent hosts to a pool whose other members are one socket. The
result is the most CPU time that one iteration of its event loop takes meanwhile. Needs root.

    python -m bench.membership.announcement --members 5000
"""

import argparse
import asyncio
import gc
import os
import socket
import time
from dataclasses import replace
from ipaddress import IPv4Address

from bench.lib.namespace import enter_namespace
from gossip import Address, Gossip, GossipConfig, Incarnation, Keyring, MemberName, lan
from gossip.wire.messages import PushPullNode, Suspect

PORT = 7947


async def measure(size: int) -> None:
    config = GossipConfig(swim=replace(lan(), probe_interval_s=3600, push_pull_interval_s=0))
    bind, keyring = Address("127.0.0.1", 7946), Keyring([os.urandom(32)])
    async with await Gossip.create(config, name="monitor", bind=bind, keyring=keyring) as member:
        # Forming a real pool of this size is impossible on one host, so use the internals.
        swim, clock = member._machine._swim, asyncio.get_running_loop().time
        context, first = swim._context, IPv4Address("127.1.0.1")
        one, vsn = Incarnation(1), context.local.vsn
        nodes = [
            PushPullNode(MemberName(f"host-{n}"), (first + n).packed, PORT, b"", one, 0, vsn)
            for n in range(size - 1)
        ]
        swim.adopt(nodes, now=clock())
        gc.freeze()
        began_s = time.thread_time()
        successors = context.table.successors()
        print(f"finding the successors: {1000 * (time.thread_time() - began_s):.1f} ms")
        began_at, iterations = clock(), []
        for target in successors:
            suspects = [Suspect(one, target.name, by) for by in (context.name, nodes[0].name)]
            swim.handle_message(suspects[0], source=bind, now=clock())
            swim._monitor._announcer.announce(target, *suspects, now=clock())
        member._arm_timer()
        while member.counters["packets_out"] < len(successors) * (size - len(successors) - 1):
            began_s = time.thread_time()
            await asyncio.sleep(0)
            iterations.append(time.thread_time() - began_s)
        print(
            f"{len(successors)} announcements to {size} members in {clock() - began_at:.2f} s; "
            f"longest iteration {1000 * max(iterations):.1f} ms"
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--members", type=int, default=5000)
    options = parser.parse_args()
    enter_namespace()
    with socket.socket(type=socket.SOCK_DGRAM) as others:
        others.bind(("", PORT))
        asyncio.run(measure(options.members))


if __name__ == "__main__":
    main()
