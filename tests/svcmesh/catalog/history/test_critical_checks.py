"""The index of critical checks that the change history keeps."""

from svcmesh.catalog.history.departures import CriticalChecks


def test_node_is_forgotten_with_its_last_critical_check():
    critical = CriticalChecks()
    checks = [("", "disk"), ("web", "http"), ("web", "tcp")]
    for service_id, check_id in checks:
        critical.add("n1", service_id, check_id)
    assert critical.of("n1", "web") == ["http", "tcp", "disk"]
    for service_id, check_id in checks:
        assert "n1" in critical
        critical.discard("n1", service_id, check_id)
    assert "n1" not in critical
