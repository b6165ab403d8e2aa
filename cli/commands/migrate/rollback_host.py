"""Rolls back a host: stops svcmesh, starts Consul, and replays the registration changes."""

import shutil
import tempfile
import time
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DAMAGED, JOURNAL, DataDir
from svcmesh.lib.disk.durable import replace_file
from svcmesh.migration.host.consul_dir import CREDENTIALS, NODE_ID, damaged_credentials, read_files
from svcmesh.migration.host.handover import as_owner_of
from svcmesh.migration.host.raft_dir import SERVER_METADATA
from svcmesh.migration.host.rollback import (
    ReplayRequest,
    changes_since,
    maintenance_warnings,
    rollback_blockers,
    without_blockers,
)
from svcmesh.services.damage import protective_checks
from svcmesh.services.persistence import REGISTRATIONS, PersistedState, load_persisted

from ...client import Client, ForbiddenError, HttpStatusError
from ...errors import ApiError, CommandError
from ...output import echo
from .host_context import HostContext
from .process_control import ConsulProgram, svcmesh_killed, uninterruptible

START_TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.05
SERVERS_S: Final = 15.0
"""How long a newly started Consul agent may take to find a server."""


def check_rollback(context: HostContext) -> None:
    """Check that Consul supports the registrations made since the migration. Changes nothing.

    The check is skipped if svcmesh's registrations cannot be read, or if no agent is running
    through which the operator could change them. The rollback then omits what Consul lacks.

    Raises:
        CommandError: A service or check uses a field that the Consul version lacks, or Consul's
            data directory cannot be read.
    """
    if not context.has_agent():
        return
    try:
        # The running agent holds the lock on its directory, so read a copy.
        with as_owner_of(context.data_dir), tempfile.TemporaryDirectory() as copy:
            shutil.copyfile(context.data_dir / JOURNAL, Path(copy) / JOURNAL)
            persisted = _load_registrations(Path(copy))
    except OSError, StorageError:
        return  # The rollback itself reports registrations that cannot be read.
    requests = changes_since(context.consul_on_disk(), persisted, now_utc=time.time())
    if found := [*rollback_blockers(requests, context.handover.consul_version)]:
        lines = "".join(f"\n  {blocker}" for blocker in found)
        raise CommandError(
            f"This host was not rolled back. First change or deregister these:{lines}"
        )


@uninterruptible()
def roll_back_host(context: HostContext, consul: ConsulProgram) -> None:
    """Replace the svcmesh agent with the Consul agent, and replay registration changes.

    Raises:
        CommandError: svcmesh cannot be stopped, Consul does not start, or some changes could not
            be read or replayed.
        StorageError: The handover files cannot be updated.
    """
    consul.allow_start()
    persisted, read_error = None, ""
    with svcmesh_killed(context.data_dir):
        # A svcmesh agent that never took over has no changes to replay.
        if context.handover.is_migrated:
            _return_credentials(context)
            try:
                with as_owner_of(context.data_dir):
                    persisted = _load_registrations(context.data_dir)
            except StorageError as error:
                read_error = str(error)
        context.handover.mark_rolled_back()
        _remove_server_metadata(context)
        try:
            consul.start()
        except CommandError as error:
            raise CommandError(f"No agent is running on this host; start Consul: {error}") from None
    _await_consul(context)
    if read_error:
        raise CommandError(
            "This host was rolled back to Consul, but without the registration changes made since "
            f"the migration, which cannot be read: {read_error}"
        )
    if persisted is not None:
        for warning in maintenance_warnings(persisted.checks):
            echo(f"Warning: {warning}", err=True)
        _replay_changes(context, persisted)
    echo(f"{context.config.node_name} has been rolled back to Consul")


def _return_credentials(context: HostContext) -> None:
    """Give Consul the gossip keys and saved agent tokens, which may have been rotated."""
    try:
        with as_owner_of(context.data_dir):
            files = read_files(context.data_dir, CREDENTIALS)
        with as_owner_of(context.consul_dir / NODE_ID):
            for name, content in files.items():
                if not any(damaged_credentials({name: content})):
                    replace_file(context.consul_dir / name, content)
    except (OSError, StorageError) as error:
        echo(f"Warning: Consul may have outdated gossip keys or agent tokens: {error}", err=True)


def _remove_server_metadata(context: HostContext) -> None:
    """Let a Consul server start regardless of how long it has been stopped."""
    path = context.consul_dir / SERVER_METADATA
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        echo(f"Warning: if Consul does not start, delete {path}: {error.strerror}", err=True)


def _replay_changes(context: HostContext, persisted: PersistedState) -> None:
    """Apply the registration changes made under svcmesh to the Consul agent.

    Raises:
        CommandError: The Consul agent rejected a required change, or lacks some of its fields.
    """
    version, ends_at = context.handover.consul_version, time.monotonic() + SERVERS_S
    requests = [*changes_since(context.consul_on_disk(), persisted, now_utc=time.time())]
    rejected = []
    for request in requests:
        agent = context.agent if request.token is None else context.agent_as(request.token)
        reason = _replay(agent, without_blockers(request, version), ends_at=ends_at)
        if reason is not None and request.is_needed:
            rejected.append(f"{request}: {reason}")
    problems = []
    if rejected:
        problems.append("\n  ".join(["the Consul agent rejected:", *rejected]))
    if omitted := [*rollback_blockers(requests, version)]:
        problems.append("\n  ".join(["without these fields, which Consul lacks:", *omitted]))
    if problems:
        raise CommandError("\n".join(f"This host was rolled back, but {one}" for one in problems))


def _replay(agent: Client, request: ReplayRequest, *, ends_at: float) -> ApiError | None:
    """Send a request to Consul, retrying until `ends_at`. Return the error, or None on success.

    Until the Consul agent has found a server, it cannot resolve tokens and denies every request. An
    optional request is not retried after any other error response.
    """
    while True:
        try:
            agent.send("PUT", f"/v1/agent/{request.path}", request.query, request.body or "")
        except ApiError as error:
            is_final = isinstance(error, HttpStatusError) and not isinstance(error, ForbiddenError)
            if time.monotonic() >= ends_at or (is_final and not request.is_needed):
                return error
            time.sleep(POLL_S)
        else:
            return None


def _load_registrations(directory: Path) -> PersistedState:
    """Read the registrations from a svcmesh data directory that no agent is using.

    Raises:
        StorageError: The data directory cannot be read.
    """
    data_dir = DataDir(directory, journaled=REGISTRATIONS)
    try:
        found = load_persisted(data_dir)
        if not data_dir.has_entry(DAMAGED):
            return found
        added = protective_checks(data_dir, [service.id for service in found.services])
        return replace(found, checks=[*found.checks, *added])
    finally:
        data_dir.close()


def _await_consul(context: HostContext) -> None:
    deadline_at = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            context.agent.read("/v1/agent/self")
        except HttpStatusError:
            return  # the agent is running, but may not resolve tokens yet
        except ApiError as error:
            if time.monotonic() > deadline_at:
                raise CommandError(
                    "The Consul agent was started but does not respond. Fix the cause shown in "
                    f"its log, and start it again. {error}"
                ) from None
            time.sleep(POLL_S)
        else:
            return
