"""Additions to SWIM and Lifeguard that have no counterpart in HashiCorp's memberlist.

They are in this folder so that `gossip/swim/` itself can be read beside memberlist and the SWIM
paper. A module belongs here if memberlist has nothing like it, unless it is about firewalls
(`gossip/swim/hubs/`). The modules of `gossip/swim/` call these at the steps that they extend.

| Purpose | Modules |
| --- | --- |
| Find a failure sooner | `ring_monitor.py`, `announcer.py`, `crash_evidence.py`, `small_side.py` |
| Accuse no healthy member | `accusation_check.py`, `slow_members.py` |
| Reject outdated state | `corrections.py`, `rejoin_check.py` |
| Handle a reused name or address | `contested_names.py`, `boundary.py` |
| Explain past failures | `history.py` |

All of them work in a pool with memberlist's members (gossip/PROTOCOL.md, section 18).
"""
