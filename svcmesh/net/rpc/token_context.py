"""On whose behalf something is done: the token of the request or call that is being worked on.

It goes along by itself. A task has that of whoever began it, and each call to another agent is made
for it; the callee judges it again (`svcmesh/agent/rpc_authorization.py`).
"""

from contextvars import ContextVar
from typing import Final

ANONYMOUS: Final = "anonymous"
"""The secret of the token that counts for who shows none. Everybody may know it."""

TOKEN: Final[ContextVar[str | None]] = ContextVar("token", default=None)
"""A secret. None: an agent does it of its own accord, which only servers are trusted with."""

CALLER: Final[ContextVar[str]] = ContextVar("caller", default="")
"""The address of the agent whose call is being worked on."""
