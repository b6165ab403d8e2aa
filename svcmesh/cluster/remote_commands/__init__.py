"""Remote commands: maintenance mode and service deregistration on another node.

Only a node's own agent can change its registrations, and only servers accept RPCs. Client agents
therefore long-poll a server for commands (`poller.py`). A server that receives a command dispatches
it or forwards it to the other servers (`delivery.py`). The target agent authorizes the token itself
(`executor.py`).
"""
