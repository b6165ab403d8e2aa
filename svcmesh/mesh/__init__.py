"""The service mesh: a certificate for every service, and who may call whom.

The truth is in the servers' store: the authority, intentions and settings (`records.py`). Agents
have a copy (`replica.py`), and decide and go on by it while no server answers. A service's key is made
by the agent that asks, and any one server signs its certificate.

`certificates.py` is loaded with the first certificate.
"""
