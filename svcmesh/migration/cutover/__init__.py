"""The store cutover from Consul to svcmesh (`svcmesh migrate store`), and its rollback.

Both run on the svcmesh leader. The cutover (`to_svcmesh.py`) has four steps:

1. `preflight.py` checks the preconditions, and `survey.py` asks every agent whether it is ready.
2. `copying.py` copies a snapshot while Consul keeps serving, then copies changes repeatedly until
   few remain. `keys.py` finds the changed KV entries; `non_kv_records.py` reads everything else.
3. `svcmesh.store.cutover` pauses requests on all agents, and `hosts.py` stops the Consul followers,
   or freezes the only Consul server. Consul can then no longer commit.
4. The last changes are copied, svcmesh's store becomes authoritative, and the Consul leader is
   stopped. `rollback_records.py` preserves the Consul-only records for a rollback.

In a rollback (`rollback.py`), `export.py` writes the store in Consul's snapshot format, and
`rollback_transfer.py` delivers it to the Consul servers' hosts before those servers start.

`coordinator.py` runs either operation, `request.py` has the types that they share, `rpc.py`
forwards requests from any agent to the leader, and `endpoints.py` is the HTTP API.
`participant.py` is the part that runs on every agent. `member_copies.py` handles a Consul host that
dies during the cutover.
"""
