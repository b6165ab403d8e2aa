"""Turns received packets into the packets to send, and caches those. No I/O.

`responder.py` handles a client's query, and `recursor_reply.py` a recursor's reply.
"""
