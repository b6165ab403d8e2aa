"""The data that the server answers from: nodes, and pools of service instances.

`directory.py` is the interface, and `memory.py` its simplest implementation. A pool keeps
its instances' records in encoded form, so the modules that build those are here too.
"""
