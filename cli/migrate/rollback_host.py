"""A host goes back: our agent is ended, Consul's is started again and told what it has missed."""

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
"""So long after its start Consul's agent may need to find a server."""


@undisturbed()
def go_back(site: HostContext, consul: ConsulProgram) -> None:
    """Give the host back to Consul's agent.

    Raises:
        CommandError: That one does not start, or did not take something.
    """
    consul.admit()
    kept, unread = None, ""
    with svcmesh_ended(site.data_dir):
        # An agent of ours that never had this host knows less than Consul's does.
        if site.handover.is_over:
            try:
                kept = _kept(site)
            except StorageError as error:
                unread = str(error)
        site.handover.go_back()
        try:
            consul.start()
        except CommandError as error:
            raise CommandError(f"No agent runs on this host now, start Consul's: {error}") from None
    _await_consul(site)
    if unread:
        raise CommandError(
            "This host is Consul's again, without what was registered or removed since: that "
            f"cannot be read: {unread}"
        )
    if kept is not None:
        _tell_changes(site, kept)
    say(f"{site.config.node_name} is Consul's again")


def _tell_changes(site: HostContext, kept: KeptState) -> None:
    """Tell Consul's agent what it has missed.

    Raises:
        CommandError: It did not take something.
    """
    refused, started_at = list[str](), time.monotonic()
    for one in changes_since(site.consul_on_disk(), kept, now_utc=time.time()):
        agent = site.agent if one.token is None else site.agent_as(one.token)
        why = _refusal(agent, one, ends_at=started_at + SERVERS_S)
        if why is not None and one.is_needed:
            refused.append(f"\n  {one}: {why}")
    if refused:
        raise CommandError(
            f"This host is Consul's again, but its agent did not take{''.join(refused)}"
        )


def _refusal(agent: Client, one: ReplayRequest, *, ends_at: float) -> ApiError | None:
    """Why Consul's agent does not take something; None: it has.

    Before it has found a server it knows nobody's token, and refuses everything.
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
    """What was registered with our agent, which has ended.

    Raises:
        StorageError: It cannot be read.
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
            return  # it runs, and does not know the operator yet
        except ApiError as error:
            if time.monotonic() > started_by:
                raise CommandError(
                    "Consul's agent was started, and does not answer. Its log says why: mend that, "
                    f"and start it again. {error}"
                ) from None
            time.sleep(LOOK_S)
        else:
            return
