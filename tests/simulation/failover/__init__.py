"""Checks routing policies and prepared queries in dc1 while dc2 and dc3 fail in turn."""
