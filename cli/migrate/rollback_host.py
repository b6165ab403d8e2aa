"""Rolls back a host: stops svcmesh, starts Consul, and replays the registration changes."""

import time
from typing import Final

from cli.client import Client, ForbiddenError, RefusedError
from cli.errors import ApiError, CommandError
from cli.migrate.host_context import HostContext
from cli.migrate.process_control import ConsulProgram, svcmesh_ended, undisturbed
from cli.output import say
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.migration.host.handover import as_owner_of
from svcmesh.migration.host.rollback import ReplayRequest, changes_since
from svcmesh.services.persistence import REGISTRATIONS, KeptState, load_kept

STARTED_S: Final = 60.0
LOOK_S: Final = 0.05
SERVERS_S: Final = 15.0
"""How long a newly started Consul agent may take to find a server."""


@undisturbed()
def go_back(site: HostContext, consul: ConsulProgram) -> None:
    """Replace the svcmesh agent with the Consul agent, and replay registration changes.

    Raises:
        CommandError: Consul does not start, or some changes could not be replayed.
    """
    consul.admit()
    kept, unread = None, ""
    with svcmesh_ended(site.data_dir):
        # A svcmesh agent that never took over has no changes to replay.
        if site.handover.is_over:
            try:
                kept = _kept(site)
            except StorageError as error:
                unread = str(error)
        site.handover.go_back()
        try:
            consul.start()
        except CommandError as error:
            raise CommandError(f"No agent is running on this host; start Consul: {error}") from None
    _await_consul(site)
    if unread:
        raise CommandError(
            "This host was rolled back to Consul, but without the registration changes made since "
            f"the migration, which cannot be read: {unread}"
        )
    if kept is not None:
        _tell_changes(site, kept)
    say(f"{site.config.node_name} has been rolled back to Consul")


def _tell_changes(site: HostContext, kept: KeptState) -> None:
    """Apply the registration changes made under svcmesh to the Consul agent.

    Raises:
        CommandError: The Consul agent rejected a required change.
    """
    refused, started_at = list[str](), time.monotonic()
    for one in changes_since(site.consul_on_disk(), kept, now_utc=time.time()):
        agent = site.agent if one.token is None else site.agent_as(one.token)
        why = _refusal(agent, one, ends_at=started_at + SERVERS_S)
        if why is not None and one.is_needed:
            refused.append(f"\n  {one}: {why}")
    if refused:
        raise CommandError(
            f"This host was rolled back, but the Consul agent rejected:{''.join(refused)}"
        )


def _refusal(agent: Client, one: ReplayRequest, *, ends_at: float) -> ApiError | None:
    """Send a request to Consul, retrying until `ends_at`. Return the error, or None on success.

    Until the Consul agent has found a server, it cannot resolve tokens and denies every request.
    """
    while True:
        try:
            agent.send("PUT", f"/v1/agent/{one.path}", one.query, one.body or "")
        except ApiError as error:
            is_final = isinstance(error, RefusedError) and not isinstance(error, ForbiddenError)
            if time.monotonic() >= ends_at or (is_final and not one.is_needed):
                return error
            time.sleep(LOOK_S)
        else:
            return None


def _kept(site: HostContext) -> KeptState:
    """Read the registrations that the stopped svcmesh agent persisted.

    Raises:
        StorageError: The data directory cannot be read.
    """
    with as_owner_of(site.data_dir):
        data_dir = DataDir(site.data_dir, journaled=REGISTRATIONS)
        try:
            return load_kept(data_dir)
        finally:
            data_dir.close()


def _await_consul(site: HostContext) -> None:
    started_by = time.monotonic() + STARTED_S
    while True:
        try:
            site.agent.read("/v1/agent/self")
        except RefusedError:
            return  # the agent is running, but may not resolve tokens yet
        except ApiError as error:
            if time.monotonic() > started_by:
                raise CommandError(
                    "The Consul agent was started but does not respond. Fix the cause shown in "
                    f"its log, and start it again. {error}"
                ) from None
            time.sleep(LOOK_S)
        else:
            return
