"""Saves external records on disk, and restores them at startup.

External records are external nodes, prepared queries and routing policies. Any agent can write
them. `svcmesh/catalog/replica/external/` has their merge rules, without I/O.
"""
