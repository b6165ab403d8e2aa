"""Migration from Consul: host replacement, coexistence mode, store cutover and snapshots.

Only `svcmesh.agent` and `cli` import this package. It plugs into the HTTP API, DNS and xDS through
protocols that those packages declare.
"""
