import pytest

from svcmesh.catalog.records import ServiceRecord
from svcmesh.diagnostics.references import services_named
from tests.svcmesh.diagnostics.world import N1, N2, World


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Orders-DB: refused", ["orders-db"]),
        ("no answer from v1.orders-db.service.dc2.consul.", ["orders-db"]),
        ("orders-db.example.com is unknown", []),
        ("connect ECONNREFUSED 10.0.0.2:5432", ["orders-db"]),
        ("dial tcp 10.0.0.2:80: refused", []),
        ('at "10.0.0.2", port 5432 failed', ["orders-db"]),
        ("redis://10.9.9.9:6379 is away", ["cache"]),
        ("localhost:5432 refused", ["local-db"]),
        ("12:34:56 nothing", []),
        ("", []),
    ],
)
def test_service_is_recognized_by_name_dns_name_or_address(text: str, expected: list[str]) -> None:
    world = World()
    world.put(N2, ServiceRecord("orders-db", "orders-db", port=5432))
    world.put(N2, ServiceRecord("cache", "cache", port=6379, address="10.9.9.9"))
    world.put(N1, ServiceRecord("local-db", "local-db", port=5432))
    node = world.view.node("n1")
    assert node is not None
    assert services_named(text, world.view, node) == expected
