"""Connects `svcmesh/acl/` to the agent, and replicates ACLs between datacenters."""
