"""The replicated catalog: merge rules and anti-entropy. No I/O.

Merging is commutative, associative and idempotent, so messages may be lost, duplicated and
reordered. Broadcasts and anti-entropy both carry pages: all records of one origin (one run of one
agent) with `after` < sequence <= `through`. A receiver that was complete up to `after` is then
complete up to `through`; any other receiver applies the records and relies on anti-entropy to fill
the gap. No message grows with the number of nodes.
"""
