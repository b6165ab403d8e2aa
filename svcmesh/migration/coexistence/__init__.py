"""An agent as a guest: it lives in a Consul cluster in the place of Consul's agent.

Until the store moves, Consul's servers answer for keys, sessions, access control and the catalog.

| files | subject |
| --- | --- |
| `guest` | all of it, put together |
| `api_upstream`, `dns_...`, `xds_catalog` | adapters for the API, DNS and xDS |
| `counting`, `knowledge` | which store counts |
| `passing`, `waiting`, `targets` | requests of clients that Consul's servers answer |
| `servers`, `server`, `connection`, `shared`, `question` | how these are asked |
| `calling` | how they call each other, for what HTTP does not have |
| `asking`, `rows`, `queries`, `nodes` | what the agent itself reads there |
| `registering`, `registrations` | this host in Consul's catalog |
| `tokens` | who may do what |
| `pool` | Consul's servers as members |
| `mesh...` | certificates, and who may call whom |
| `migration/cutover/` | Consul's store becomes ours, and goes back |
"""
