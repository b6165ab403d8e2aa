"""Sans-I/O Raft implementation. The entry point is the `Raft` class in `machine.py`."""
