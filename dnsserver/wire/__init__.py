"""The DNS wire format: names, addresses, resource records and queries. No I/O.

A module belongs here if it converts bytes, and knows nothing of services or settings.
"""
