"""Small helpers that several test modules use."""

from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from tests.svcmesh.catalog.replica.rows import check

PASSING, CRITICAL = HealthStatus.PASSING, HealthStatus.CRITICAL


def check_of(service_id, status=PASSING, output=""):
    return replace(check(f"service:{service_id}", status, output), service_id=service_id)
