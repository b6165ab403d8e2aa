"""A host goes over: Consul's agent is ended, ours goes on, and all has to be as it was before."""

import time
from contextlib import suppress
from typing import Final, NoReturn

from cli.errors import ApiError, CommandError
from cli.migrate.host_context import HostContext, NodeState, picture_of
from cli.migrate.process_control import SVCMESH_UNIT, ConsulProgram, SystemdUnit, undisturbed
from cli.migrate.rollback_host import go_back
from cli.output import say
from svcmesh.catalog.records import PROXY_KIND, HealthStatus
from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError, StorageError
from svcmesh.migration.host.compatibility import RunningConsul, losses
from svcmesh.migration.host.consul_dir import copied_files
from svcmesh.migration.host.handover import CheckSaid, Go
from svcmesh.migration.host.preflight import expired_certificates
from svcmesh.migration.host.sandbox import sandbox_risks
from svcmesh.migration.host.sidecars import to_start_anew
from svcmesh.net.tls.contexts import TlsMaterial

STARTS_S: Final = 10.0
"""So long an agent may take that is just being started, until it has its data directory ..."""
READY_S: Final = 60.0
"""... and until it is ready."""
COMPLETE_S: Final = 30.0
"""So long everything may take to be there again."""
FIRST_PROBE_S: Final = 120.0
"""How long to wait for the first probe of every check, which may have to time out."""
LOOK_S: Final = 0.05
QUICK_LOOK_S: Final = 0.005
"""While nobody has the ports."""


def await_own(site: HostContext, consul: ConsulProgram) -> None:
    """Return when an agent of ours is ready on this host, or has it already.

    Raises:
        CommandError: There is none, and systemd cannot start it; or it does not get ready.
    """
    # One that begins anew is gone for a moment, and on a busy host for long.
    had_agent = site.has_agent()
    if had_agent:
        # Whoever runs this again has mended the configuration, perhaps.
        site.renew_agent()
    elif isinstance(consul, SystemdUnit):
        SystemdUnit(SVCMESH_UNIT).start()
    began_at = time.monotonic()
    while not site.has_agent() or not (site.handover.is_over or site.is_agent_ready()):
        waited_s = time.monotonic() - began_at
        if waited_s > STARTS_S and not (had_agent or site.has_agent()):
            raise CommandError(
                "No agent of svcmesh runs on this host. Start it with this configuration: beside "
                "Consul's it says that it is ready"
            )
        if waited_s > READY_S:
            raise CommandError("svcmesh's agent does not get ready: its log says why")
        time.sleep(LOOK_S)


def judge(site: HostContext) -> RunningConsul:
    """See to it that nothing would be lost. Nothing is ended yet.

    Raises:
        CommandError: Something would.
    """
    site.check_operator()
    running, kept = site.running_consul(), site.consul_on_disk()
    if hidden := {one.id for one in kept.services} - running.services.keys():
        raise CommandError(
            "This takes a token of Consul's that may do everything, in CONSUL_HTTP_TOKEN. With "
            f"this one Consul's agent does not show {', '.join(sorted(hidden))}"
        )
    if found := [*losses(site.config, running, kept)]:
        lines = "".join(f"\n  {one}" for one in found)
        raise CommandError(f"This host stays with Consul, as something would be lost:{lines}")
    _check_certificates(site)
    site.check_servers()
    return running


def _check_certificates(site: HostContext) -> None:
    try:
        expired = expired_certificates(TlsMaterial(tls_settings(site.config)).certificates)
    except ConfigError as error:
        raise CommandError(f"This host stays with Consul: {error}") from None
    if expired:
        raise CommandError(f"This host stays with Consul: {'; '.join(expired)}")


def warn_of_sandbox(site: HostContext) -> None:
    """Print what may stop working if systemd runs the agent in the unmodified sandbox."""
    if SystemdUnit(SVCMESH_UNIT).is_sandboxed():
        for risk in sandbox_risks(site.config, site.consul_on_disk().checks):
            say(f"Warning: svcmesh runs in a systemd sandbox. {risk}", err=True)


@undisturbed()
def change_agents(site: HostContext, consul: ConsulProgram) -> NodeState:
    """End Consul's agent, and return when ours has this host; what Consul's had in the end.

    Raises:
        CommandError: Consul's agent runs on; or it has this host again, as ours does not go on.
    """
    running = site.running_consul()
    said = {
        name: CheckSaid(HealthStatus(one["Status"]), one["Output"])
        for name, one in running.checks.items()
    }
    sidecars = tuple(one for one in running.services.values() if one.get("Kind") == PROXY_KIND)
    site.handover.say_go(Go(time.time(), said, sidecars))
    try:
        consul.end()
    except CommandError:
        site.handover.say_go(None)
        raise
    try:
        why = "" if _goes_on(site) else "svcmesh's agent does not go on: its log says why"
    except StorageError as error:
        why = str(error)
    if why and _runs_on(site):
        site.handover.say_go(None)
        raise CommandError(
            "This host has stayed with Consul, whose agent runs on: -stop has not ended it"
        )
    if why:
        _return(site, consul, why)
    return picture_of(running.services, running.checks)


def _runs_on(site: HostContext) -> bool:
    """Whether Consul's agent still answers here."""
    try:
        site.running_consul()
    except CommandError:
        return False
    return True


def take_vacant(site: HostContext) -> None:
    """Have our agent go on where Consul's does not run, with what that has left.

    Raises:
        CommandError: It does not.
    """
    site.handover.say_go(Go(time.time()))
    if not _goes_on(site):
        raise CommandError("svcmesh's agent does not go on: its log says why")


def _goes_on(site: HostContext) -> bool:
    """Give our agent what it needs now that it may have the ports; whether it has this host.

    Raises:
        StorageError: It cannot be given Consul's files.
    """
    over_by = time.monotonic() + COMPLETE_S
    has_copied = False
    while not site.handover.is_over:
        if site.handover.wants_copy and not has_copied:
            site.handover.put_copy(copied_files(site.consul_dir))
            has_copied = True
        if not site.has_agent() or time.monotonic() > over_by:
            return False
        time.sleep(QUICK_LOOK_S)
    return True


@undisturbed()
def compare(
    site: HostContext, consul: ConsulProgram, before: NodeState, *, can_return: bool
) -> bool:
    """Wait until the node has all its services and checks, and svcmesh has run every check.

    Return False if a check got worse and the host cannot be rolled back.

    Raises:
        CommandError: Something is missing, or a check got worse. If `can_return`, the host has been
            rolled back to Consul.
    """
    began_at = time.monotonic()
    while True:
        now = site.picture()
        missing = ["an answer of svcmesh's agent"] if now is None else before.missing_in(now)
        worse = [] if now is None else before.worse_in(now)
        unconfirmed = [] if now is None else before.unconfirmed_in(now)
        if not (missing or worse or unconfirmed):
            return True
        patience_s = COMPLETE_S if missing or worse else FIRST_PROBE_S
        if time.monotonic() - began_at > patience_s or not site.has_agent():
            break
        time.sleep(LOOK_S)
    if not (missing or worse):
        say(f"Warning: no result yet from {', '.join(unconfirmed)}: run `svcmesh doctor`", err=True)
        return True
    why = f"missing on this host: {', '.join(missing)}" if missing else "; ".join(worse)
    if can_return:
        _return(site, consul, why)
    if missing:
        raise CommandError(why)
    say(f"{why}. The store has moved, so this host is not rolled back", err=True)
    return False


def settle(site: HostContext, consul: ConsulProgram) -> None:
    """Have this host stay with our agent, also when it is started anew."""
    consul.keep_away(site.handover.over_file)
    if isinstance(consul, SystemdUnit):
        SystemdUnit(SVCMESH_UNIT).enable()
    say(f"{site.config.node_name} is svcmesh's now")
    with suppress(ApiError):
        for line in to_start_anew(site.agent.get("/v1/agent/services").values()):
            say(line)


def _return(site: HostContext, consul: ConsulProgram, why: str) -> NoReturn:
    say(f"{why}: going back", err=True)
    go_back(site, consul)
    raise CommandError(f"This host has stayed with Consul: {why}")
