"""Access control: who may do what, decided by every agent on its own.

`authorizer.py` is what a token comes to, and the one thing that every way into the agent asks.
`records.py` is what is written down about that (the servers keep it, `store/state/acl_component.py`),
`rules.py` reads the text of a policy, `logins.py` a JWT. `resolver.py` says of a secret who has it.

Agents that are no servers keep a book of all tokens (`token_replica.py`). Each has a question for what is
new waiting at a server (`server_sync.py`, `store/forwarding/token_sync_endpoint.py`), and so learns of a revoked token
within a second. A hint by gossip would take longer in a large pool, cost every member something for
every login, those of Serf and Consul too, and leave all agents with the same question to ask.
"""
