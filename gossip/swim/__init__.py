"""SWIM membership and failure detection with Lifeguard, as state machines without I/O.

gossip/PROTOCOL.md, section 18, lists the compatible extensions to memberlist. Most
concern which evidence of failure to trust. Firewalls also refuse connections, so a refusal is
evidence of a crash only if the member was reachable by TCP before and two members saw a refusal. An
ICMP port unreachable error only triggers a TCP ping. A member that was isolated or stalled gives
its peers extra time before it suspects them.
"""

from gossip.swim.machine import Swim
from gossip.swim.piggyback import packet_room_bytes, user_rumor_bytes_max

__all__ = ["Swim", "packet_room_bytes", "user_rumor_bytes_max"]
