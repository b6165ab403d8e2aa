"""`svcmesh migrate host`: one host changes its agent."""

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
        "Configuration of svcmesh's agent on this host. Can be repeated. Default: /etc/svcmesh.d.",
        "path",
        names=["config-file", "config-dir"],
    ),
    stop: str | None = flag(
        "Ends Consul's agent without leaving, as kill -9 does. Default: systemd does it.", "command"
    ),
    start: str | None = flag(
        "Starts Consul's agent, for the way back, and returns at once. Default: systemd does it.",
        "command",
    ),
    unit: str | None = flag("That of Consul's agent in systemd. Default: consul.", "name"),
    back: bool = flag("Give this host back to Consul's agent."),
    **http: object,
) -> int:
    """Put svcmesh's agent in the place of Consul's on this host. Run it as root.

    svcmesh's agent has to be ready beside Consul's; under systemd it is started. If anything would
    be lost, nothing is ended. If a service or check is missing afterwards, or a check is worse than
    it was under Consul, the host is rolled back automatically and the exit code is 1.

    On the host of a Consul server it waits for `svcmesh migrate store`, and goes over with that;
    at once where svcmesh's configuration has bootstrap_expect.

    The agent of this host is asked where that configuration has the HTTP API, whatever
    CONSUL_HTTP_ADDR says, unless there is -http-addr.

    With -back Consul's agent gets its host back, with all that was registered or removed since.
    When the store has moved, `svcmesh migrate store -back` comes first: on the hosts that had
    Consul's servers this command waits for that one.
    """
    site, consul = site_from_flags(config_file, http), consul_program(stop, start, unit)
    try:
        return _go_back(site, consul) if back else _go_over(site, consul)
    except StorageError as error:
        raise unusable(error) from None
    except PortError as error:
        raise CommandError(str(error)) from None


def _go_over(site: HostContext, consul: ConsulProgram) -> int:
    if not site.handover.is_over:
        site.consul_on_disk()  # Without it our agent does not start, and only its log says why.
        if isinstance(consul, SystemdUnit):
            warn_of_sandbox(site)
    await_own(site, consul)
    is_healthy = True
    if site.handover.is_over:
        pass
    elif site.is_vacant():
        take_vacant(site)
    elif judge(site).is_server and not (site.config.bootstrap or site.config.bootstrap_expect):
        is_healthy = go_with_store(site, consul)
    else:
        # What Consul refuses to take of its own agent it will not take of ours.
        seen = site.in_catalog()
        before = change_agents(site, consul)
        compare(site, consul, before if seen is None else before.within(seen), can_return=True)
    settle(site, consul)
    if (raft := RaftDir(site.consul_dir)).is_given:
        # Of the last time when the store went back.
        raft.take_back()
    return 0 if is_healthy else 1


def _go_back(site: HostContext, consul: ConsulProgram) -> int:
    if not site.handover.is_over:
        raise CommandError("This host has not gone over")
    phase, raft = site.word().phase, RaftDir(site.consul_dir)
    if phase in (CutoverPhase.SVCMESH, CutoverPhase.RETURNING) and raft.is_there:
        go_back_with_store(site, consul)
        return 0
    if phase not in CONSULS:
        raise CommandError(
            "Consul's store does not count any more, and has nothing of what was written since: "
            "first run `svcmesh migrate store -back`"
        )
    site.check_operator()
    if phase is CutoverPhase.RETURNED and raft.is_given:
        raft.settle()
    elif phase is CutoverPhase.RETURNED and raft.is_there:
        # It has missed that, and would take itself for one of a majority.
        raft.leave_out()
    go_back(site, consul)
    return 0
