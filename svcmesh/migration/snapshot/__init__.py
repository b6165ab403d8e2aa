"""Converts Consul snapshots into svcmesh state, and writes Consul's format for a rollback.

`stream.py` splits a snapshot into records, and `kinds.py` maps each supported record type to a
reader module, which is imported on first use. `conversion.py` assembles the readers' results.
`writing.py` encodes records for Consul servers, including those that `api_records.py` builds from
API responses. The code is synchronous, so run it in a worker thread.
"""
