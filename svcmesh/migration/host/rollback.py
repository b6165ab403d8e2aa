"""What Consul's agent has to be told when it gets its host back. No I/O.

It starts with what it had when it was ended: told is what was registered, changed or removed since,
and what checks have said.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.urls import path_segment
from svcmesh.migration.host.consul_dir import ConsulState
from svcmesh.services.definitions.check_parsing import check_to_json
from svcmesh.services.definitions.checks import Alias, CheckDefinition, Maintenance, Ttl
from svcmesh.services.definitions.mesh import SIDECAR
from svcmesh.services.definitions.services import ServiceDefinition, definition_to_json
from svcmesh.services.persistence import KeptState, LastState

_MADE: Final = ("ID", "Kind", "Token")
"""Fields of a sidecar that follow from its service."""
_KNOWN: Final = (Alias, Maintenance, Ttl)
"""Checks whose state Consul's agent knows without a run, or is told by `check/update`."""


class ReplayRequest(Struct, frozen=True):
    """One PUT to Consul's agent."""

    path: str
    """Below `/v1/agent/`, escaped."""
    body: Mapping[str, object] | None = None
    query: tuple[tuple[str, str], ...] = ()
    token: str | None = None
    """Whose it is: who had registered it registers it again. None: the operator's."""
    is_needed: bool = True
    """Whether something is lost if it is refused; else the service says the same again soon."""

    def __str__(self) -> str:
        """The path, and the id of what is registered."""
        return f"{self.path} {self.body['ID']}" if self.body and "ID" in self.body else self.path


def changes_since(
    consul: ConsulState, kept: KeptState, *, now_utc: float
) -> Iterator[ReplayRequest]:
    """What makes of `consul`, which its agent has on disk, what our agent has `kept`."""
    states = {state.check_id: state for state in kept.last_states}
    services = {one.id: one for one in kept.services}
    checks = {one.id: _as_last_seen(one, states.get(one.id)) for one in kept.checks}
    old_services = {one.id: one.record for one in consul.services}
    old_checks = {one.id: one for one in consul.checks}
    gone = old_services.keys() - services.keys()
    made = {one.id for one in consul.services if one.is_sidecar}
    for service_id in sorted(gone):
        if service_id in made and service_id.removesuffix(SIDECAR) in gone:
            continue  # It goes with its service.
        yield ReplayRequest(f"service/deregister/{path_segment(service_id)}")
    for check_id, check in old_checks.items():
        # Those of services that have gone go with them.
        if check_id not in checks and check.service_id not in gone:
            yield _maintenance(check, "false") or ReplayRequest(
                f"check/deregister/{path_segment(check_id)}"
            )
    with_service = set[str]()

    def described(service: ServiceDefinition) -> dict[str, object]:
        # With its checks: without any it would pass for a moment.
        own = [one for one in checks.values() if one.service_id == service.id]
        # Consul wants one token for all of it.
        own = [replace(one, token="") for one in own if not isinstance(one.source, Maintenance)]
        with_service.update(one.id for one in own)
        return definition_to_json(replace(service, checks=tuple(own)))

    changed = {one.id: one for one in kept.services if one.record != old_services.get(one.id)}
    for service_id, service in changed.items():
        if service.is_sidecar and service_id.removesuffix(SIDECAR) in changed:
            continue
        body = described(service)
        beside = changed.get(service_id + SIDECAR)
        if beside is not None and beside.is_sidecar:
            # Together, so that it goes with its service at Consul's agent, too.
            sidecar = {key: one for key, one in described(beside).items() if key not in _MADE}
            body["Connect"] = {"SidecarService": sidecar}
        yield ReplayRequest("service/register", body, token=service.token)
    for check_id, check in checks.items():
        old = old_checks.get(check_id)
        is_same = old is not None and check == replace(old, status=check.status)
        # Consul's agent starts with each check critical until it has run, perhaps for a minute.
        is_well = check.status is not HealthStatus.CRITICAL and not isinstance(check.source, _KNOWN)
        if check_id in with_service or (is_same and not (is_well and check_id in states)):
            continue
        yield _maintenance(check, "true") or ReplayRequest(
            "check/register", check_to_json(check), token=check.token, is_needed=not is_same
        )
    for state in kept.last_states:
        # That of another kind, or of one in a file, has an end only if the agent ended in order.
        source = checks[state.check_id].source if state.check_id in checks else None
        is_ttl = isinstance(source, Ttl) or (source is None and not state.boot)
        if is_ttl and state.expires_utc > now_utc:
            body = {"Status": state.status.value, "Output": state.output}
            yield ReplayRequest(
                f"check/update/{path_segment(state.check_id)}", body, is_needed=False
            )


def _as_last_seen(check: CheckDefinition, state: LastState | None) -> CheckDefinition:
    return check if state is None else replace(check, status=state.status)


def _maintenance(check: CheckDefinition, enable: str) -> ReplayRequest | None:
    """How maintenance mode is begun or ended, if the check is one."""
    if not isinstance(check.source, Maintenance):
        return None
    of_service = f"service/maintenance/{path_segment(check.service_id)}"
    query = (("enable", enable), ("reason", check.notes))
    return ReplayRequest(of_service if check.service_id else "maintenance", query=query)
