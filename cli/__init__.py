"""The `svcmesh` command line, with one module per command group.

Commands import only what they need, so that a simple one runs in under a quarter of a second.
"""
