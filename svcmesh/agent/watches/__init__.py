"""Runs the `watches` of the configuration. Start with `watches.py`."""
