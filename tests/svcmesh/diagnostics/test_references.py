import pytest

from svcmesh.catalog.records import PROXY_KIND, MeshServiceRecord, ServiceRecord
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
        ("502 Bad Cache: the cache is cold", []),
        ("could not connect to cache: Connection refused", []),
        ('Get "http://10.0.0.7:8080/cache/health?cache:1": EOF', []),
        ("open /var/lib/cache:1: denied", []),
        ('connection to cache at "10.0.0.9", port 5432 failed', []),
        ("Get http://cache/health: EOF", ["cache"]),
        ("postgres://cache:secret@orders-db/shop", ["orders-db"]),
        ("dial tcp: lookup cache on 10.0.0.9:53: no such host", ["cache"]),
        ("HTTPConnectionPool(host='cache', port=80)", ["cache"]),
        ("Connection refused: db/10.0.0.2:5432", ["orders-db"]),
        ("reset by peer (127.0.0.21:9191)", ["cache"]),
        ("12:34:56 nothing", []),
        ("", []),
    ],
)
def test_service_is_recognized_by_name_dns_name_or_address(text: str, expected: list[str]) -> None:
    world = World()
    world.put(N2, ServiceRecord("orders-db", "orders-db", port=5432))
    world.put(N2, ServiceRecord("cache", "cache", port=6379, address="10.9.9.9"))
    world.put(N1, ServiceRecord("local-db", "local-db", port=5432))
    proxy = '{"Upstreams": [{"DestinationName": "cache", "LocalBindPort": 9191}]}'
    world.put(N1, MeshServiceRecord("proxy", "proxy", kind=PROXY_KIND, proxy=proxy))
    node = world.view.node("n1")
    assert node is not None
    assert services_named(text, world.view, node) == expected
