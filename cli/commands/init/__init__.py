"""`svcmesh init`: sets up a host as part of a secure cluster, by writing ordinary configuration.

`command.py` has the flags, and `steps.py` the order of the work.
"""

from .command import init

__all__ = ["init"]
