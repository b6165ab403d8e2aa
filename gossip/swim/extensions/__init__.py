"""Additions to SWIM and Lifeguard that have no counterpart in HashiCorp's memberlist.

They are in this folder so that `gossip/swim/` itself can be read beside memberlist and the SWIM
paper. A component belongs here if memberlist has nothing like it, unless it is about firewalls
(`gossip/swim/hubs/`). The modules of `gossip/swim/` call these at the steps that they extend, and
have smaller differences from memberlist themselves.

| Purpose | Modules |
| --- | --- |
| Find a failure sooner | `ring_monitor.py`, `announcer.py`, `crash_evidence.py`, `small_side.py` |
| Accuse no healthy member | `accusation_check.py`, `slow_members.py` |
| Reject outdated state | `corrections.py`, `rejoin_check.py` |
| Handle two hosts with one name | `contested_names.py` |
| Keep two pools apart when a host moves | `boundary.py` |
| Explain past failures | `history.py` |

gossip/PROTOCOL.md, section 18, lists every difference. All are compatible with memberlist.
"""
