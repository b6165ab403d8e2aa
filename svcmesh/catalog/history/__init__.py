"""Records the changes that this agent sees in the catalog view. No I/O.

Start with `change_tracker.py`, which writes `change_log.py`. `failure_periods.py` derives from that
log when each check was failing, and `svcmesh/diagnostics/history/` saves the log and reports on it.
"""
