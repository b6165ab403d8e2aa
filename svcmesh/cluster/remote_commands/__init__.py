"""What one agent does for somebody who asks another: maintenance, and deregistering its services.

Only a node's own agent can change what is registered there, and only servers can be called. So
every other agent waits at a server for errands (`poller.py`), and a server that is sent one hands
it over, or asks the others for the one that can (`delivery.py`). Whoever carries it out judges by
itself whether the token that it is for may have that (`executor.py`).
"""
