"""Checks that catalog changes reach every agent in time and that the replicas converge."""

from collections.abc import Mapping

from svcmesh.catalog.records import Body, ServiceRecord
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.simulate.replicas import SimulatedCatalog, node_id


def check(catalog: SimulatedCatalog, within_s: float | None) -> list[str]:
    """Return violations for changes later than `within_s` and for divergent or wrong replicas.

    Call this after the run. None disables the check.
    """
    if within_s is None:
        return []
    took_s = [catalog.spread.took_s(change) for change in catalog.spread.changes]
    late = sum(took is None or took > within_s for took in took_s)
    violations = []
    if late:
        violations.append(
            f"{late} of {len(took_s)} catalog changes did not reach all agents "
            f"within {within_s:g} s"
        )
    if not catalog.agree():
        violations.append("the catalog replicas differ at the end of the run")
    elif not shows_what_was_written(catalog):
        violations.append("the catalog replicas agree but do not match the registered services")
    return violations


def shows_what_was_written(catalog: SimulatedCatalog) -> bool:
    """Return whether the catalog has exactly the registered services of each running host.

    Only one replica is checked; it represents all replicas with the same catalog hash.
    """
    running = catalog.running()
    return not running or all(
        _services(running[0].replica.records(node_id(host.member.name))) == host.services
        for host in running
    )


def _services(records: Mapping[RecordKey, Body]) -> dict[str, ServiceRecord]:
    return {body.id: body for body in records.values() if isinstance(body, ServiceRecord)}
