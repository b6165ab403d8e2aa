"""Broadcasts: how a write reaches the other agents without their asking for it. No I/O.

This is the fast half of replication, and it may lose a write. The other half, `repair/`, fetches
what was lost. A module belongs here if it decides when a write is sent, in which message, or to
whom. Start with `publishing.py`, and then read `delivery.py`.

The catalog must converge even if every broadcast is lost. This package and `repair/` therefore do
not import each other, and `replica/replica.py` connects them.
"""
