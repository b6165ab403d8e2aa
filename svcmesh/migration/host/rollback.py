"""Computes the requests that bring a Consul agent up to date after a host rollback. No I/O.

The Consul agent restarts with the state it had when it was stopped. The requests replay the
registrations, changes, deregistrations and check results since then.
"""

import shlex
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus, ServiceRecord
from svcmesh.lib.golang.urls import path_segment
from svcmesh.migration.host.consul_dir import ConsulState
from svcmesh.services.checks.maintenance import retained_for
from svcmesh.services.definitions.check_parsing import check_to_json
from svcmesh.services.definitions.checks import Alias, CheckDefinition, Maintenance, Ttl
from svcmesh.services.definitions.consul_versions import too_new_for, without_new_fields
from svcmesh.services.definitions.mesh import SIDECAR
from svcmesh.services.definitions.services import ServiceDefinition, definition_to_json
from svcmesh.services.persistence import LastState, PersistedState

_DERIVED_FIELDS: Final = ("ID", "Kind", "Token")
"""Sidecar fields that Consul derives from the parent service."""
_KNOWN: Final = (Alias, Maintenance, Ttl)
"""Check types whose status Consul knows without running them, or gets from `check/update`."""


class ReplayRequest(Struct, frozen=True):
    """A PUT request to the Consul agent's API."""

    path: str
    """The URL-escaped path relative to `/v1/agent/`."""
    body: Mapping[str, object] | None = None
    query: tuple[tuple[str, str], ...] = ()
    token: str | None = None
    """The token of the original registration, or None to use the operator's token."""
    is_needed: bool = True
    """Whether a failure loses data. If False, the next check result repairs it."""

    def __str__(self) -> str:
        """Return the path, followed by the registered ID if the body has one."""
        return f"{self.path} {self.body['ID']}" if self.body and "ID" in self.body else self.path


def changes_since(
    consul: ConsulState, local: PersistedState, *, now_utc: float
) -> Iterator[ReplayRequest]:
    """Yield the requests that turn the Consul agent's saved state into svcmesh's `local` state."""
    states = {state.check_id: state for state in local.last_states}
    services = {service.id: service for service in local.services}
    attached = (check for check in local.checks if not retained_for(check))
    checks = {check.id: _as_last_seen(check, states.get(check.id)) for check in attached}
    old_services = {service.id: _comparable(service) for service in consul.services}
    old_checks = {check.id: check for check in consul.checks}
    removed = old_services.keys() - services.keys()
    sidecars = {service.id for service in consul.services if service.is_sidecar}
    for service_id in sorted(removed):
        if service_id in sidecars and service_id.removesuffix(SIDECAR) in removed:
            continue  # Consul removes it with its parent service.
        yield ReplayRequest(f"service/deregister/{path_segment(service_id)}")
    for check_id, check in old_checks.items():
        # Consul removes a service's checks together with the service.
        if check_id not in checks and check.service_id not in removed:
            yield _maintenance(check, "false") or ReplayRequest(
                f"check/deregister/{path_segment(check_id)}"
            )
    with_service = set[str]()

    def described(service: ServiceDefinition) -> dict[str, object]:
        # Include the checks, or the service would briefly appear healthy.
        own = [check for check in checks.values() if check.service_id == service.id]
        # Consul requires one token for the whole registration.
        own = [
            replace(check, token="") for check in own if not isinstance(check.source, Maintenance)
        ]
        with_service.update(check.id for check in own)
        return definition_to_json(replace(service, checks=tuple(own)))

    changed = {
        service.id: service
        for service in local.services
        if _comparable(service) != old_services.get(service.id)
    }
    for service_id, service in changed.items():
        if service.is_sidecar and service_id.removesuffix(SIDECAR) in changed:
            continue
        body = described(service)
        sidecar_service = changed.get(service_id + SIDECAR)
        if sidecar_service is not None and sidecar_service.is_sidecar:
            # Register them together, so that Consul removes the sidecar with its service.
            sidecar = {
                key: value
                for key, value in described(sidecar_service).items()
                if key not in _DERIVED_FIELDS
            }
            body["Connect"] = {"SidecarService": sidecar}
        yield ReplayRequest("service/register", body, token=service.token)
    for check_id, check in checks.items():
        old = old_checks.get(check_id)
        is_same = old is not None and check == replace(old, status=check.status)
        # Consul starts each check as critical until its first run, which can take a minute.
        is_healthy = check.status is not HealthStatus.CRITICAL and not isinstance(
            check.source, _KNOWN
        )
        if check_id in with_service or (is_same and not (is_healthy and check_id in states)):
            continue
        yield _maintenance(check, "true") or ReplayRequest(
            "check/register", check_to_json(check), token=check.token, is_needed=not is_same
        )
    for state in local.last_states:
        # A check from a configuration file has no saved definition, so it may be a TTL check unless
        # its state has a boot ID. Other check types have one, except after a graceful shutdown.
        source = checks[state.check_id].source if state.check_id in checks else None
        is_ttl = isinstance(source, Ttl) or (source is None and not state.boot)
        if is_ttl and state.expires_utc > now_utc:
            body = {"Status": state.status.value, "Output": state.output}
            yield ReplayRequest(
                f"check/update/{path_segment(state.check_id)}", body, is_needed=False
            )


def rollback_blockers(requests: Iterable[ReplayRequest], consul_version: str) -> Iterator[str]:
    """Yield a message for each field in the required `requests` that Consul is too old for."""
    for request in requests:
        if request.is_needed and request.body and "ID" in request.body:
            subject = f'{request.path.partition("/")[0]} "{request.body["ID"]}"'
            for problem in too_new_for(consul_version, request.body):
                yield f"{subject}: {problem}"


def without_blockers(request: ReplayRequest, consul_version: str) -> ReplayRequest:
    """Return `request` without the fields that `rollback_blockers` reports for it.

    An optional request stays as it is. Consul has that check already, so if its version is unknown,
    a simplified check would replace one that works.
    """
    if request.body is None or not any(rollback_blockers([request], consul_version)):
        return request
    return replace(request, body=without_new_fields(consul_version, request.body))


def maintenance_warnings(checks: Iterable[CheckDefinition]) -> Iterator[str]:
    """Yield a warning for each maintenance with an end time, which Consul does not support."""
    for check in checks:
        source = check.source
        if not isinstance(source, Maintenance) or not source.ends_utc or retained_for(check):
            continue
        subject, command = "this node", "consul maint -disable"
        if check.service_id:
            subject = f"service {check.service_id}"
            command += f" -service={shlex.quote(check.service_id)}"
        end = datetime.fromtimestamp(source.ends_utc, UTC)
        yield (
            f"Consul will not end the maintenance of {subject} at {end:%Y-%m-%d %H:%M} UTC. "
            f"To end it, run: {command}"
        )


def _comparable(service: ServiceDefinition) -> ServiceRecord:
    """Return a service's record without `given_empty`, which releases before 1.10.0 dropped."""
    return replace(service.record, given_empty=None)


def _as_last_seen(check: CheckDefinition, state: LastState | None) -> CheckDefinition:
    return check if state is None else replace(check, status=state.status)


def _maintenance(check: CheckDefinition, enable: str) -> ReplayRequest | None:
    """Return the request that toggles maintenance mode, or None for other types of check."""
    if not isinstance(check.source, Maintenance):
        return None
    of_service = f"service/maintenance/{path_segment(check.service_id)}"
    query = (("enable", enable), ("reason", check.notes))
    return ReplayRequest(of_service if check.service_id else "maintenance", query=query)
