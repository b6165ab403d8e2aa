"""Merge rules for external records: external nodes, prepared queries and routing policies. No I/O.

Any agent can write these records, and the last write wins. `svcmesh/catalog/external/` saves them.
"""
