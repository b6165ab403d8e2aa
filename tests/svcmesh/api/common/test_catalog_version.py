"""Records with fields that a member of the datacenter is too old to read."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dnsserver.names import CONNECT
from gossip.serf.events import MemberStatus
from svcmesh.api.common.catalog_version import require_readable
from svcmesh.catalog.records import CheckRecord, Locality, NodeRecord, QueryRecord, ServiceRecord
from svcmesh.net.http.messages import ApiError
from tests.svcmesh.api.direct import call_for
from tests.svcmesh.api.fakes import member

PLACE = Locality("eu", "a")
LOCATED = ServiceRecord("web", "web", locality=PLACE)


def test_older_agent_blocks_only_records_with_newer_fields(agent, monkeypatch):
    monkeypatch.setattr("svcmesh.api.common.catalog_version.has_older_catalog", lambda _: True)
    for plain, newer in (
        (ServiceRecord("web", "web"), LOCATED),
        (NodeRecord("a", "a", "dc1"), NodeRecord("a", "a", "dc1", locality=PLACE)),
        (Mock(QueryRecord, service="web"), Mock(QueryRecord, service=f"{CONNECT}web")),
    ):
        require_readable(call_for(agent), [plain, CheckRecord("c", "c", "passing")])
        with pytest.raises(ApiError, match="Upgrade n1"):
            require_readable(call_for(agent), [plain, newer])


@pytest.mark.parametrize(
    ("role", "status", "version", "is_authoritative", "is_rejected"),
    [
        ("consul", "alive", "1.8.7", True, True),
        ("node", "alive", "1.8.7", True, False),
        ("consul", "failed", "1.8.7", True, False),
        ("consul", "alive", "1.20.0", True, False),
        ("consul", "alive", "1.8.7", False, False),
    ],
)
def test_live_consul_server_must_know_the_fields_while_it_holds_the_catalog(
    agent, role, status, version, is_authoritative, is_rejected
):
    agent.table = [member("c1", MemberStatus(status), role=role, build=f"{version}:abc")]
    agent.upstream = SimpleNamespace(is_authoritative=is_authoritative)
    with pytest.raises(ApiError, match="Consul server c1") if is_rejected else nullcontext():
        require_readable(call_for(agent), [LOCATED])
