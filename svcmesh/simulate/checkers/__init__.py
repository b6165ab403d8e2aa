"""Checks of a simulation run, one property per module. Each reports violations as messages."""
