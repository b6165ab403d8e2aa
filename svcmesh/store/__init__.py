"""The Raft state store: KV entries, sessions, locks and other strongly consistent data.

Service discovery does not depend on it and keeps working without a quorum.

`svcmesh/raft/` is the protocol without I/O, `state/` is the state machine, and `log/` persists
both. `server/` runs them on a server, and `forwarding/` routes reads and writes from any agent. A
client's write that may have been applied is not retried: the error then says that the outcome is
unknown.
"""
