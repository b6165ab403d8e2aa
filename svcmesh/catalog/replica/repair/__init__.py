"""Anti-entropy: how an agent finds the records that it lacks, and fetches them. No I/O.

This is the reliable half of replication. It repairs what the broadcasts of `sending/` have lost,
and fills the catalog of a starting agent. A module belongs here if it compares catalogs, requests
records, or decides when a sync is complete. Start with `schedule.py`, and then read
`anti_entropy.py`.

The catalog must converge even if every broadcast is lost. This package and `sending/` therefore do
not import each other, and `replica/replica.py` connects them.
"""
