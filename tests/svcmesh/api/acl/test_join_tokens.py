"""Join tokens on a fake leader. `agent/enrollment/` has the tests with a real server."""

from types import SimpleNamespace

import pytest

from svcmesh.store.results import NoLeaderError


@pytest.fixture(autouse=True)
def _issuer(leader):
    store = leader.agent.store
    store.server, store.forwarder = store, SimpleNamespace(upgrade_needed=lambda _: "")
    leader.agent.enrollment = SimpleNamespace(
        pin=64 * "a", unavailable_reason=lambda _: "", shares_gossip_key=False
    )


async def test_misspelled_field_is_rejected(leader):
    assert "unknown field" in await leader.error("join-token", Role="client", ExpirationTTL="1h")


async def test_server_that_cannot_enroll_hosts_creates_no_token(leader):
    leader.agent.enrollment = None
    assert await leader.error("join-token", Role="client") == "No cluster leader"
    assert await leader.get("join-tokens") == []


async def test_unconfirmed_leader_does_not_list_tokens(leader):
    created = await leader.put("join-token", Role="client")
    assert [one["ID"] for one in await leader.get("join-tokens")] == [created["ID"]]
    leader.agent.store.failure = NoLeaderError()
    assert (await leader.call("GET", "join-tokens")).text == "No cluster leader"
