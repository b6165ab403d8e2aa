"""Raft as a machine without I/O: `machine.py`, with what it is told and returns beside it."""
