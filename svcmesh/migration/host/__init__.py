"""One host changes from Consul's agent to svcmesh's, and back.

`standby.py` is the agent that waits beside Consul's and goes on in its place, with what
`consul_dir.py` reads of it. `svcmesh migrate host` ends the one and looks after the other
(`handover.py`). On the host of a Consul server it does so when the store moves (`events.py`), and
such a server goes on with what was put into its folder meanwhile (`raft_dir.py`).
"""
