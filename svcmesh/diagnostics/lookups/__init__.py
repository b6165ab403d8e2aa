"""Lookup statistics: which clients use which services (`docs/discovery/lookups.md`).

On every agent, `counts.py` counts raw DNS, HTTP and xDS lookups. Once a second, `recorder.py`
interprets them with `names.py` and adds them to the rows of `table.py`, and `reporter.py` sends the
rows to the servers. A server keeps them in `collector.py`, and `usage.py` derives the unused
services and the clients of failing services. `demand.py` finds the failing names that are still in
use. `stats.py` connects these parts for the agent.
"""
