"""Checks the numbered rules of catalog-guarantees.md#guarantees-with-a-leader as invariants.

| Rule | Invariant | In |
| --- | --- | --- |
| 1 | `consistent-read` | `traffic.py` |
| 2 | `read-under-lock`, `session-survives` | `traffic.py`, `steps.py` |
| 3 | `one-oldest` | `steps.py` |
| 1 to 3 | `current-members` | `steps.py` |
| 4 | `same-create-index`, `stable-create-index`, `newcomer-is-youngest` | `steps.py` |
| 5 | `watcher-is-current`, `watcher-is-paced` | `steps.py` |
| 6 | `index-range` | `steps.py`, `watchers.py` |

The first three apply only to confirmed requests, so `leader-confirms` requires the confirmation
while the servers have no fault, and `bounded-delay` limits the wait while they have one.
"""
