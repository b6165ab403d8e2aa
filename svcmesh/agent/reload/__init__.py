"""Applies a changed configuration to a running agent. Start with `reloading.py`."""
