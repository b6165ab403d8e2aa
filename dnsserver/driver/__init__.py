"""The asyncio driver, which connects the responder to sockets, clocks and recursors.

Start with `server.py`. Code that needs a socket, a clock or a task belongs here.
"""
