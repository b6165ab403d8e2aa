"""Tests of the project as a whole: its manual, distributions, rules and tools."""
