"""The replicated catalog: merge rules and anti-entropy. No I/O.

Each run of an agent (an "origin": its node ID and a run number, the "epoch") numbers its writes 1,
2, 3, and so on. A "log" in this package is the latest write to each key by one origin. It is
unrelated to the Raft log. Agents find differing logs by comparing hashes of them (the "digest").

Merging is commutative, associative and idempotent, so messages may be lost, duplicated and
reordered. Broadcasts and anti-entropy both carry pages: all records of one origin with `after` <
sequence <= `through`. A receiver that was complete up to `after` is then complete up to `through`.
Any other receiver asks for the gap (`repair/gaps.py`). Meanwhile it applies external records, but
of a node's records only those that make no instance look healthier (`waiting_pages.py`). No message
grows with the number of nodes.
"""
