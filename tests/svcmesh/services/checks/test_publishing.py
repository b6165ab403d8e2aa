"""The catalog record of a health check."""

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.checks.publishing import check_record
from tests.svcmesh.services.checks.tables import check


def test_published_output_of_any_check_omits_url_credentials() -> None:
    record = check_record(check(), None, HealthStatus.CRITICAL, "no route to redis://u:p@cache/0")
    assert record.output == "no route to redis://***@cache/0"
