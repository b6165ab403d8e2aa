from typing import Any

import pytest

from svcmesh.acl.join_tokens import JoinRole, JoinTokenRecord, agent_accessor
from svcmesh.acl.records import NodeIdentity, Role, TemplatedPolicy, Token
from svcmesh.agent.enrollment.names import (
    NodeName,
    datacenter_name_conflict,
    should_wait,
    tokens_of_node,
)
from tests.svcmesh.agent.enrollment.node_names import (
    CLIENT,
    EPHEMERAL,
    agent_token,
    conflict,
    member,
)

SERVER = JoinTokenRecord("00000003", JoinRole.SERVER, b"", "")
MANUAL = Token("manual", nodes=(NodeIdentity("web", "dc1"),))


@pytest.mark.parametrize("status", ["", "alive", "leaving", "failed", "left"])
@pytest.mark.parametrize("used", [CLIENT, EPHEMERAL, SERVER])
@pytest.mark.parametrize("earlier", [None, CLIENT, EPHEMERAL, SERVER])
def test_only_the_listed_cases_free_a_name(
    earlier: JoinTokenRecord | None, used: JoinTokenRecord, status: str
) -> None:
    free = [
        *((None, one, state) for one in (CLIENT, EPHEMERAL, SERVER) for state in ("", "left")),
        (CLIENT, SERVER, "left"),
        (SERVER, SERVER, "left"),
        (EPHEMERAL, EPHEMERAL, "failed"),
        (EPHEMERAL, EPHEMERAL, "left"),
    ]
    tokens = [] if earlier is None else [agent_token(earlier)]
    assert (conflict(used, status, *tokens) == "") is ((earlier, used, status) in free)
    assert conflict(used, status, *tokens, MANUAL)
    assert conflict(used, status, *tokens, is_raft_peer=True)
    assert conflict(used, status, *tokens, is_external=True)


def test_only_an_ephemeral_node_loses_its_name_after_ten_minutes_unseen() -> None:
    assert conflict(EPHEMERAL, "", agent_token(EPHEMERAL), unseen_s=599.0)
    assert not conflict(EPHEMERAL, "", agent_token(EPHEMERAL), unseen_s=600.0)
    assert conflict(EPHEMERAL, "alive", agent_token(EPHEMERAL), unseen_s=600.0)
    assert conflict(CLIENT, "", agent_token(EPHEMERAL), unseen_s=600.0)
    assert conflict(EPHEMERAL, "", agent_token(CLIENT), unseen_s=600.0)


def test_error_has_the_commands_that_free_the_name() -> None:
    assert conflict(CLIENT, "failed", MANUAL).endswith(
        "svcmesh force-leave web && svcmesh acl token delete -id=manual"
    )
    assert "force-leave" not in conflict(CLIENT, "left", MANUAL)
    assert "svcmesh" not in conflict(CLIENT, "alive", MANUAL)


def test_node_identity_is_found_in_roles_and_templates() -> None:
    tokens = [
        MANUAL,
        Token("by-role", roles=("role",)),
        Token("by-template", templates=(TemplatedPolicy("builtin/node", "web"),)),
        Token("elsewhere", nodes=(NodeIdentity("web", "dc2"),)),
    ]
    found = tokens_of_node("web", "dc1", tokens, [Role("role", "role", nodes=MANUAL.nodes)])
    assert found == tokens[:3]


def test_datacenter_name_is_in_use_while_it_has_a_member_or_a_replication_token() -> None:
    assert "exists" in datacenter_name_conflict("dc2", [member("alive", dc="dc2")], None)
    failed = member("failed", "t1.dc2", dc="dc2")
    assert "force-leave t1.dc2" in datacenter_name_conflict("dc2", [failed], None)
    assert "-id=manual" in datacenter_name_conflict("dc2", [], MANUAL)
    assert not datacenter_name_conflict("dc2", [member("left", dc="dc2"), member("alive")], None)


@pytest.mark.parametrize("status", ["alive", "leaving", "failed"])
@pytest.mark.parametrize("used", [CLIENT, EPHEMERAL, SERVER])
@pytest.mark.parametrize("earlier", [None, CLIENT, EPHEMERAL])
def test_host_waits_only_for_an_ephemeral_predecessor_or_its_own_agent(
    earlier: JoinTokenRecord | None, used: JoinTokenRecord, status: str
) -> None:
    tokens = [] if earlier is None else [agent_token(earlier)]
    name = NodeName(name="web", datacenter="dc1", members=[member(status, id="1")], tokens=tokens)
    is_alive = status != "failed"
    assert should_wait(name, used, node_id="1") is is_alive
    assert should_wait(name, used, node_id="") is (is_alive and earlier is used is EPHEMERAL)


@pytest.mark.parametrize(
    ("grants", "has_identity"),
    [
        ({"nodes": (NodeIdentity("Web", "DC1"),)}, True),
        ({"nodes": (NodeIdentity("web", "dc2"),)}, False),
        ({"templates": (TemplatedPolicy("builtin/node", "Web"),)}, True),
        ({"templates": (TemplatedPolicy("builtin/node", "web", ("DC1",)),)}, True),
        ({"templates": (TemplatedPolicy("builtin/node", "web", ("dc2",)),)}, False),
        ({"templates": (TemplatedPolicy("builtin/service", "web"),)}, False),
    ],
)
def test_only_the_nodes_identity_in_this_datacenter_keeps_its_name(
    grants: dict[str, Any], has_identity: bool
) -> None:
    tokens = [Token("direct", **grants), Token("through a role", roles=("id",))]
    found = tokens_of_node("web", "dc1", tokens, [Role("id", "role", **grants)])
    assert found == (tokens if has_identity else [])


def test_agent_token_keeps_the_name_after_its_identity_is_removed() -> None:
    edited = Token(agent_accessor("web", "dc1"))
    assert tokens_of_node("web", "dc1", [edited], []) == [edited]


def test_conflict_with_a_raft_peer_says_how_to_remove_it() -> None:
    assert "raft remove-peer" in conflict(SERVER, "", is_raft_peer=True)
