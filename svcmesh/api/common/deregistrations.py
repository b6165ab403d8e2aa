"""Warns about deregistrations that remove nothing, which get status 200 as in Consul 1.8."""

import asyncio
import logging

from svcmesh.api.components import Call
from svcmesh.net.rpc.throttled_log import ThrottledLog

logger = logging.getLogger("agent.services")


class MissedDeregistrations:
    """Logs each ID at most once a minute. `kind` is "service" or "check"."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._log = ThrottledLog(
            lambda: asyncio.get_running_loop().time(), logger, "deregistration"
        )

    def warn(self, call: Call) -> None:
        """Log that this agent does not have the ID in the request's path."""
        shown_id, client = f"{call.rest!r:.200}", call.request.remote or "a Unix socket"
        self._log.warn(
            "",
            shown_id,
            f"deregistration from {client} removed nothing: this agent has no {self._kind} with "
            f"the ID {shown_id}. Send the ID, not the name, to the agent that registered it",
        )
