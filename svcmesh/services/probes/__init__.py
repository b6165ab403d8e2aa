"""The health check types that the agent runs, each in its own module.

`kinds.py` lists them. These modules are imported with every configuration, before the agent
listens, so slow imports (asyncio and its dependents) are deferred to each `probe` method.
"""
