"""Coexistence mode: a svcmesh agent runs in a cluster that Consul servers still manage.

Until the store cutover (`svcmesh.migration.cutover`), the Consul servers are authoritative for the
KV store, sessions, ACLs, the service mesh and the catalog.

| Modules | Purpose |
| --- | --- |
| `coexistence` | assembles the components |
| `api_upstream`, `dns_*`, `xds_catalog` | adapters for the HTTP API, DNS and xDS |
| `active_store`, `active_store_state` | track which store is authoritative |
| `proxy`, `blocking`, `url_rewrite` | forward client requests to Consul |
| `servers`, `server`, `connection`, `http2`, `request` | HTTP client for Consul servers |
| `consul_rpc` | Consul's RPC protocol, for operations that HTTP lacks |
| `reads`, `rows`, `queries`, `nodes` | the agent's own reads from Consul |
| `catalog_sync`, `registrations` | anti-entropy with the Consul catalog |
| `tokens` | ACL resolution through Consul |
| `pool` | Consul servers in the gossip pool |
| `mesh*` | certificates and intentions from Consul |
"""
