"""The service mesh: leaf certificates for services, and intentions between them.

The servers' store holds the CA, intentions and configuration entries (`records.py`). Client agents
keep a replica (`replica.py`), so they can authorize connections while no server is reachable. Each
agent generates its services' private keys, and any server can sign their certificates.

`certificates.py` is imported when the first certificate is needed.
"""
