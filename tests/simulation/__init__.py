"""Runs whole, unmodified agents on a simulated clock and network. See tests/README.md."""
