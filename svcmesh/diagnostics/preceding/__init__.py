"""Finds what changed shortly before each problem began.

`changes.py` defines the result and its ranking. `catalog.py` selects changes from the agent's own
change log, which needs no server, and `store.py` selects changes to keys and intentions.
`finder.py` combines and caches both. A preceding change is a correlation, so no text calls it a
cause.

The candidates are the definitions of the failing instances and their nodes, deregistrations, the
service's intentions, and keys that have its name as a path segment (`config/cart/pool-size`) or
appear in its check output. Services that the output refers to are covered too. Keys and intentions
need a reachable server, but no leader.

Locks and values that change often (`VOLATILE_CHANGES`) are omitted. A KV value is shown only if it
is one short line, and neither it nor its key suggests a secret (`store/state/key_edits.py`).
"""
