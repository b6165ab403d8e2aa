"""Saves external records on disk, restores them at startup, and confirms writes with the servers.

External records are external nodes, prepared queries and routing policies. Any agent can write
them. `svcmesh/catalog/replica/external/` has their merge rules, without I/O.
"""
