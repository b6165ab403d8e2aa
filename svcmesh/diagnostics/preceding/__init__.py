"""Finds what changed shortly before each problem began.

`changes.py` defines the result and its ranking. `catalog.py` selects changes from the agent's own
change log, which needs no server, and `store.py` selects changes to keys and intentions.
`finder.py` combines and caches both. A preceding change is a correlation, so no text calls it a
cause.
"""
