"""SWIM with Lifeguard: who is in the pool, and who stopped answering. No I/O.

What goes beyond memberlist, and is compatible with it, is listed in docs/gossip-protocol.md, 18.
Most of it is about whom to believe. A host that refuses connections is evidence of a crash, but
only where the member was reached by TCP before, and only when two members were refused: firewalls
refuse too. A datagram that comes back as port unreachable is a reason to dial, no more. Whoever
heard nobody, or was late itself, gives the others time before it accuses them.
"""

from gossip.swim.machine import Swim
from gossip.swim.piggyback import packet_room_bytes, user_rumor_bytes_max

__all__ = ["Swim", "packet_room_bytes", "user_rumor_bytes_max"]
