"""`svcmesh migrate host`: replaces one host's Consul agent with svcmesh, or rolls that back."""

from cli.client import HTTP_FLAGS
from cli.errors import CommandError
from cli.flags import command, flag
from cli.migrate.host_context import HostContext, site_from_flags, unusable
from cli.migrate.migrate_host import (
    await_own,
    change_agents,
    compare,
    judge,
    settle,
    take_vacant,
    warn_of_sandbox,
)
from cli.migrate.migrate_server import go_with_store
from cli.migrate.process_control import ConsulProgram, SystemdUnit, consul_program
from cli.migrate.rollback_host import go_back
from cli.migrate.rollback_server import go_back_with_store
from svcmesh.errors import StorageError
from svcmesh.migration.host.ports import PortError
from svcmesh.migration.host.raft_dir import RaftDir
from svcmesh.store.state.cutover_component import CONSULS, CutoverPhase


@command(flags=HTTP_FLAGS)
def host(
    config_file: tuple[str, ...] = flag(
        "Configuration of this host's svcmesh agent. Can be repeated. Default: /etc/svcmesh.d.",
        "path",
        names=["config-file", "config-dir"],
    ),
    stop: str | None = flag(
        "Command that kills the Consul agent without a graceful leave, like kill -9. "
        "Default: use systemd.",
        "command",
    ),
    start: str | None = flag(
        "Command that starts the Consul agent for a rollback and returns immediately. "
        "Default: use systemd.",
        "command",
    ),
    unit: str | None = flag("Name of the Consul agent's systemd unit. Default: consul.", "name"),
    back: bool = flag("Roll this host back to its Consul agent."),
    **http: object,
) -> int:
    """Replace the Consul agent on this host with a svcmesh agent. Run this as root.

    The svcmesh agent must be on standby next to the Consul agent; with systemd, it is started
    automatically. If anything would be lost, Consul is left running. If a service or check is
    missing afterwards, or a check is worse than it was under Consul, the host is rolled back
    automatically and the exit code is 1.

    On a Consul server, the command waits for `svcmesh migrate store` and migrates the host during
    the store cutover. If the svcmesh configuration sets bootstrap_expect, it migrates immediately.

    The command queries this host's agent at the HTTP address in the svcmesh configuration, or at
    -http-addr. It ignores CONSUL_HTTP_ADDR.

    With -back, the host is rolled back to Consul, including all registration changes made since the
    migration. After the store cutover, a rollback requires `svcmesh migrate store -back`. On former
    Consul servers, run this command first: it waits for the store rollback.
    """
    context, consul = site_from_flags(config_file, http), consul_program(stop, start, unit)
    try:
        return _roll_back(context, consul) if back else _migrate(context, consul)
    except StorageError as error:
        raise unusable(error) from None
    except PortError as error:
        raise CommandError(str(error)) from None


def _migrate(context: HostContext, consul: ConsulProgram) -> int:
    if not context.handover.is_over:
        context.consul_on_disk()  # Fail early: the svcmesh agent would only log this error.
        if isinstance(consul, SystemdUnit):
            warn_of_sandbox(context)
    await_own(context, consul)
    is_healthy = True
    if context.handover.is_over:
        pass
    elif context.is_vacant():
        take_vacant(context)
    elif judge(context).is_server and not (
        context.config.bootstrap or context.config.bootstrap_expect
    ):
        is_healthy = go_with_store(context, consul)
    else:
        # Services that Consul's catalog rejected from the Consul agent will be rejected again.
        seen = context.in_catalog()
        before = change_agents(context, consul)
        compare(context, consul, before if seen is None else before.within(seen), can_return=True)
    settle(context, consul)
    if (raft := RaftDir(context.consul_dir)).is_given:
        # Clean up after the previous store rollback.
        raft.take_back()
    return 0 if is_healthy else 1


def _roll_back(context: HostContext, consul: ConsulProgram) -> int:
    if not context.handover.is_over:
        raise CommandError("This host has not been migrated")
    phase, raft = context.word().phase, RaftDir(context.consul_dir)
    if phase in (CutoverPhase.SVCMESH, CutoverPhase.RETURNING) and raft.is_there:
        go_back_with_store(context, consul)
        return 0
    if phase not in CONSULS:
        raise CommandError(
            "Consul's store is no longer authoritative and lacks all writes since the cutover: "
            "first run `svcmesh migrate store -back`"
        )
    context.check_operator()
    if phase is CutoverPhase.RETURNED and raft.is_given:
        raft.settle()
    elif phase is CutoverPhase.RETURNED and raft.is_there:
        # This server missed the store rollback, and would still consider itself a voter.
        raft.leave_out()
    go_back(context, consul)
    return 0
