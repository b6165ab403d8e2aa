"""docs/reference/configuration.md: `connect.ca_config`."""

import time
from datetime import datetime, timedelta

import pytest

from svcmesh.mesh.certificates import make_authority

pytestmark = pytest.mark.slow

IGNORED = "connect.ca_config is ignored"


def leaf_life(node):
    leaf = node.get("agent/connect/ca/leaf/web")
    return datetime.fromisoformat(leaf["ValidBefore"]) - datetime.fromisoformat(leaf["ValidAfter"])


def log_of(cluster):
    return "\n".join(cluster.log.lines)


def test_servers_create_the_ca_with_the_configured_root_and_lifetime(cluster):
    own = make_authority({}, now_utc=time.time())
    fields = {"private_key": own.key, "root_cert": own.roots[0].certificate, "leaf_cert_ttl": "2h"}
    s1, c1 = cluster.start("s1 c1", connect={"enabled": True, "ca_config": fields})
    assert leaf_life(c1) == timedelta(hours=2)
    assert c1.get("connect/ca/roots")["ActiveRootID"] == own.roots[0].id
    for path in "connect/ca/configuration", "agent/self":
        assert "PRIVATE KEY" not in s1.http("GET", path).text

    s1.put("connect/ca/configuration", {"Config": {"LeafCertTTL": "3h"}})
    s1.restart()
    cluster.advance(10)
    assert s1.get("connect/ca/configuration")["Config"] == {"LeafCertTTL": "3h"}
    assert IGNORED not in log_of(cluster)


def test_existing_ca_is_kept_with_a_warning(cluster):
    [s1] = cluster.start("s1", connect={"enabled": True})
    root = s1.get("connect/ca/roots")["ActiveRootID"]
    s1.settings["connect"]["ca_config"] = {"leaf_cert_ttl": "2h"}
    s1.restart()
    cluster.advance(10)
    assert s1.get("connect/ca/roots")["ActiveRootID"] == root
    assert IGNORED in log_of(cluster)
