"""Migration of a running Consul cluster to svcmesh, and rollback to Consul.

A migration has three stages. Applications keep using the same addresses and APIs throughout.

1. Host migration (`host`; the command `svcmesh migrate host`). On one host at a time, a svcmesh
   agent starts in standby next to the Consul agent. When the Consul agent stops, the svcmesh agent
   takes over its ports, node ID, services and checks.
2. Coexistence mode (`coexistence`). This lasts from the first migrated host until the cutover.
   Migrated agents gossip with the remaining Consul agents, and the Consul servers stay
   authoritative for the KV store, sessions, ACLs, the service mesh and the catalog. Each svcmesh
   agent forwards API requests to them and syncs its own services to their catalog. The svcmesh
   servers form a separate Raft cluster, which does not serve application data yet.
3. Store cutover (`cutover`; the command `svcmesh migrate store`). Once all client agents are
   migrated, the svcmesh leader copies Consul's state while Consul keeps serving. It then pauses
   store requests on all agents, stops the Consul followers, copies the last changes, and makes
   svcmesh's store authoritative. The hosts of the Consul servers are migrated as part of this
   stage. If the cutover fails before the switch, Consul's store stays authoritative.

Both commands take `-back` to roll back. A store rollback exports the current state, so KV writes
made after the cutover are preserved.

`snapshot` converts between Consul's snapshot format and svcmesh's state. The cutover and the
rollback use it, as does restoring a Consul snapshot into a new cluster. `docs/consul/migration.md`
has the procedure for operators.

Only `svcmesh.agent` and `cli` import this package. It plugs into the HTTP API, DNS and xDS through
protocols that those packages declare.
"""
