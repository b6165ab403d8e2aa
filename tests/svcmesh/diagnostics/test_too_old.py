"""The log and the problem list name members whose release does not work with this one."""

import logging
from types import SimpleNamespace

import pytest

from gossip.serf.events import MemberJoined, MemberStatus, MemberUpdated
from gossip.types import Address
from svcmesh import __version__
from svcmesh.cluster.common.pool_log import PoolLog
from svcmesh.cluster.common.tags import OLDEST_SUPPORTED_RELEASE, is_too_old
from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.findings import Facts
from svcmesh.diagnostics.member_summary import MemberSummary
from tests.svcmesh.diagnostics.problems import visible_problems

FACTS = Facts(
    node="n1",
    members=MemberSummary(builds={"1.0.0:abc": ["s1", "web"], f"{__version__}:": ["n1"]}),
    datacenters=[
        DcHealth("dc1", 1, 1, too_old=("s1",)),
        DcHealth("dc2", 3, 3, too_old=("far",)),
        DcHealth("dc3", 1, 1),
    ],
)


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        *[(old, True) for old in ("0.1.0", "1.0.0", "1.1.0", "1.2.0", "1.9.0", "1.11.3")],
        *[(new, False) for new in (OLDEST_SUPPORTED_RELEASE, __version__, "2.0.1", "10.0.0")],
        *[(unreadable, False) for unreadable in ("", "next", "1", "1.x.0", "1" * 5000 + ".0.0")],
    ],
)
def test_releases_before_the_oldest_supported_one_are_too_old(version, expected):
    assert is_too_old(version) == expected


@pytest.mark.parametrize("event", [MemberJoined, MemberUpdated])
def test_old_member_is_logged_once_and_a_consul_agent_is_not(event, caplog):
    log = PoolLog(logging.getLogger("agent"), role="member", own_name="n1")
    members = {"old": {"svcmesh": "1.0.0"}, "new": {"svcmesh": __version__}, "consul": {}}
    for name in [*members, "old"]:
        address, status = Address("10.0.0.2", 8301), MemberStatus.ALIVE
        member = SimpleNamespace(name=name, tags=members[name], address=address, status=status)
        log.note(event(member), None, now=0.0)
    assert [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING] == [
        "member old runs svcmesh 1.0.0, which does not work with this release: "
        f"upgrade it to {OLDEST_SUPPORTED_RELEASE} first"
    ]


def test_old_members_of_both_pools_are_one_problem():
    problem, _mixed_versions = visible_problems(FACTS)
    assert [cause.text for cause in problem.causes] == [
        "in this datacenter: s1, web",
        "in dc2: far",
    ]
    assert f"to {OLDEST_SUPPORTED_RELEASE} first" in problem.advice


def test_names_of_old_members_are_hidden_from_a_token_that_cannot_read_them():
    problem, _mixed_versions = visible_problems(FACTS, 'operator = "read"')
    assert all(cause.text.endswith("hidden by ACLs") for cause in problem.causes)
