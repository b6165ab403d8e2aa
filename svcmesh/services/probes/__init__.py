"""Kinds of health checks that an agent runs, each in a module: how it is written, and what it does.

`kinds.py` lists them. The modules of kinds are read with every configuration, before the agent
listens: what takes time to import (asyncio and all that needs it) is imported by `probe` itself.
"""
