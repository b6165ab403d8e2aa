"""Context variables that hold the ACL token and caller of the current request.

The token propagates automatically: a task inherits it from its creator, and each RPC call sends it
to the other agent, which authorizes it again (`svcmesh/agent/rpc/rpc_authorization.py`).
"""

from contextvars import ContextVar
from typing import Final

ANONYMOUS: Final = "anonymous"
"""The secret ID of the anonymous token, used for requests without a token. It is public."""

TOKEN: Final[ContextVar[str | None]] = ContextVar("token", default=None)
"""The token's secret ID. None if an agent acts on its own behalf, which only servers may do."""

IS_TOKEN_WITHHELD: Final[ContextVar[bool]] = ContextVar("is_token_withheld", default=False)
"""Whether the caller's token stayed in another datacenter (`svcmesh/acl/withheld_tokens.py`)."""

CALLER: Final[ContextVar[str]] = ContextVar("caller", default="")
"""The address of the agent whose RPC call is being handled."""
