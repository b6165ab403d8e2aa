"""Host migration: replaces the Consul agent on one host with a svcmesh agent, or rolls that back.

The host's svcmesh configuration is derived from Consul's files (`config_copy.py`), its flags
(`command_line.py`) and its servers' settings (`preflight.py`).

The svcmesh agent waits next to the Consul agent (`standby.py`), then takes over its ports and its
saved state (`consul_dir.py`). `svcmesh migrate host` stops the Consul agent and coordinates with
the standby agent through files (`handover.py`). On a Consul server's host, the command waits for
the store cutover first (`events.py`). After a store rollback, a Consul server starts from a
snapshot that was written to its Raft directory (`raft_dir.py`).
"""
