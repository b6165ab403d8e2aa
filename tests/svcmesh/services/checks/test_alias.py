import pytest

from svcmesh.catalog.records import CheckRecord
from svcmesh.services.checks.alias import alias_result, followed_services
from svcmesh.services.definitions.checks import Alias

GOOD, SO_SO, BAD = (
    CheckRecord("1", "g", "passing"),
    CheckRecord("2", "w", "warning", "hm"),
    CheckRecord("3", "b", "critical", "ow"),
)


@pytest.mark.parametrize(
    ("checks", "status", "output"),  # Consul's output
    [
        ([], "passing", "No checks found."),
        ([GOOD], "passing", "All checks passing."),
        ([GOOD, SO_SO], "warning", 'Aliased check "w" failing: hm'),
        ([SO_SO, GOOD], "warning", 'Aliased check "w" failing: hm'),
        ([SO_SO, BAD, GOOD], "critical", 'Aliased check "b" failing: ow'),
        # An external check can have any string as its status.
        ([CheckRecord("4", "x", "maintenance", "no")], "warning", 'Aliased check "x" failing: no'),
    ],
)
def test_alias_has_the_worst_status_of_its_targets(
    checks: list[CheckRecord], status: str, output: str
) -> None:
    result = alias_result(checks)
    assert (result.status, result.output) == (status, output)


def test_aliases_are_followed_transitively_and_cycles_terminate() -> None:
    aliases = {"web": [Alias("db")], "db": [Alias("disk"), Alias("web")], "": [Alias("x")]}
    followed = followed_services(Alias("web"), lambda service: aliases.get(service, []))
    assert sorted(followed) == ["", "db", "disk", "web", "x"]
