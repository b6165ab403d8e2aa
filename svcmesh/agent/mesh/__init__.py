"""Connects `svcmesh/mesh/` to the agent, and replicates its state between datacenters."""
