"""The ACL system. Every agent authorizes requests locally.

`resolver.py` resolves a token's secret ID to an `Authorizer` (`authorizer.py`), which every
interface of the agent consults. `records.py` defines the ACL records that servers store
(`store/state/acl_component.py`). `rules.py` parses policies, and `logins.py` validates JWTs.

Client agents hold a local token replica (`token_replica.py`). Each keeps a blocking query open at a
server (`server_sync.py`, `store/forwarding/token_sync_endpoint.py`), and so learns of a revoked
token within a second. A gossip notification would be slower in a large pool, would load every
member (including Serf and Consul members) on every login, and would still leave every agent to send
the same query.
"""
