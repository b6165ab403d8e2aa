"""Resolves a question to records from a directory, and encodes the response. No I/O.

Start with `lookup.py`, and then read `service_results.py` and `message.py`.
"""
