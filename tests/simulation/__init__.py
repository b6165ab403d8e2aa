"""Runs whole, unmodified agents on a simulated clock and network. See docs/internals/testing.md."""
