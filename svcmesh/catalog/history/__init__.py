"""Records the changes that this agent sees in the catalog view. No I/O.

Start with `change_tracker.py`, which writes `change_log.py`. `spells.py` derives the periods of
failure from that log, and `svcmesh/diagnostics/history/` saves it and reports on it.
"""
