"""Renders files from templates with catalog and KV data, for applications that do not use DNS.

It runs in its own process as a client of the agent. A file is replaced only when all its data is
available, so it stays unchanged while the agent is unreachable.
"""
