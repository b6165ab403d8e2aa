"""docs/consul/migration.md: "Add a host during the migration", without `consul.servers`.

Consul is not simulated, so these tests begin the refusal themselves.
`tests/svcmesh/agent/test_migration.py` covers when it begins.
"""

import pytest

from svcmesh.agent.migration import MigrationRefusal
from svcmesh.store.store import LACKS_CONSUL_SERVERS
from tests.simulation.clients import SERVFAIL

pytestmark = pytest.mark.slow


def start_refusing_client(cluster, monkeypatch, **options):
    s1, c1 = cluster.start("s1 c1", **options)
    s1.register("web", 80)
    cluster.wait_until(lambda: c1.dns("web.service") == ("NOERROR", [80]))
    monkeypatch.setattr(
        MigrationRefusal,
        "_update",
        lambda self: self._readiness.set_migration_refusal(LACKS_CONSUL_SERVERS),
    )
    c1.restart()
    cluster.wait_until(lambda: is_refused(c1, "GET", "catalog/services"))
    return s1, c1


def is_refused(client, method, path):
    response = client.http(method, path)
    return response.status == 500 and "set consul.servers" in response.text


def test_lookups_fail_but_the_operator_can_inspect_and_remove_the_agent(cluster, monkeypatch):
    s1, c1 = start_refusing_client(cluster, monkeypatch)
    assert c1.dns("web.service") == SERVFAIL, "the servers lack the instances on Consul hosts too"
    assert is_refused(c1, "GET", "health/service/web")
    assert c1.http("GET", "agent/../health/service/web").status != 200

    assert len(c1.members()) == 2
    c1.register("db", 5432)
    c1.put("agent/maintenance?enable=true")
    s1.kill()
    cluster.advance(30)
    assert "discovery continues" not in str(c1.get("agent/doctor"))
    c1.leave()


def test_with_acls_no_token_is_called_unknown(cluster, monkeypatch):
    _, c1 = start_refusing_client(cluster, monkeypatch, secure=True)
    c1.token = "0f0e9d6c-token-that-only-consul-knows"
    assert is_refused(c1, "GET", "agent/self")
    assert is_refused(c1, "PUT", "agent/check/pass/ttl")
