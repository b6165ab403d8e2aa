"""A running mesh client whose token is denied loses callers and roots, and gains nothing."""

import asyncio
from itertools import product

import pytest

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.integrations.xds.callers import Callers
from svcmesh.integrations.xds.instances import TOKEN_S
from svcmesh.integrations.xds.listeners import ROUTE
from svcmesh.integrations.xds.messages import LISTENER
from svcmesh.integrations.xds.proxies import TYPES, Proxies
from svcmesh.integrations.xds.tls import SECRET
from svcmesh.mesh.certificates import without_former
from svcmesh.mesh.records import Intention
from tests.support.builders import new_instances
from tests.support.virtual import run
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.integrations.xds.envoy import UPSTREAM, another_root, connected, register, write

DENY_OTHERS = Intention("0", "*", "web", "deny")
deny_billing = write(Intention("1", "billing", "web", "deny"))
allow_newcomer = write(Intention("3", "newcomer", "web", "allow"))


async def distrust_root(agent):
    await another_root(agent)
    await write(without_former(agent.mesh.known.table.authority))(agent)


async def start():
    """Return an agent whose service `web` admits `billing` and `shop`, and the agent's tokens."""
    tokens = Tokens({"of-web": "service:w:web"})
    agent = agent_with_acls(tokens)
    await register(agent)
    allowed = Intention("1", "billing", "web", "allow"), Intention("2", "shop", "web", "allow")
    await write(DENY_OTHERS, *allowed)(agent)
    return agent, tokens


def admitted(envoy):
    """Return the callers that the sidecar admits, which must be the same for TCP and HTTP."""
    tcp, http = (
        {name for name in ("billing", "shop", "newcomer") if name.encode() in resource}
        for resource in (envoy.has[SECRET]["callers"], envoy.has[ROUTE]["inbound"])
    )
    assert tcp == http
    return tcp


async def disconnected_and_revoked():
    agent, tokens = await start()
    with connected(agent) as envoy:
        await asyncio.sleep(1)
    del tokens.by_secret["of-web"]
    return agent, envoy


@pytest.mark.parametrize("is_deleted", [False, True])
def test_running_sidecar_only_loses_callers_until_its_token_is_valid_again(is_deleted):
    async def scene():
        agent, tokens = await start()
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            valid, listeners = tokens.by_secret.pop("of-web"), envoy.has[LISTENER]
            if not is_deleted:
                tokens.by_secret["of-web"] = ResolvedToken("web", Authorizer(()))
            await deny_billing(agent)
            await allow_newcomer(agent)
            await register(agent, UPSTREAM)
            await asyncio.sleep(TOKEN_S + 1)
            assert (admitted(envoy), envoy.has[LISTENER], envoy.ended) == ({"shop"}, listeners, "")
            tokens.by_secret["of-web"] = valid
            await asyncio.sleep(TOKEN_S + 1)
            assert admitted(envoy) == {"shop", "newcomer"}

    run(scene())


def test_running_sidecar_loses_a_distrusted_root_and_gets_no_certificate():
    async def scene():
        agent, tokens = await start()
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            leaf, (root,) = envoy.has[SECRET]["leaf"], agent.mesh.known.table.authority.roots
            assert root.certificate.encode() in envoy.has[SECRET]["callers"]
            del tokens.by_secret["of-web"]
            await distrust_root(agent)
            await asyncio.sleep(TOKEN_S + 1)
            assert root.certificate.encode() not in envoy.has[SECRET]["callers"]
            assert envoy.has[SECRET]["leaf"] == leaf

    run(scene())


def test_new_sidecar_with_a_denied_token_gets_nothing():
    async def scene():
        agent, _ = await disconnected_and_revoked()
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            assert (envoy.has, envoy.ended) == ({}, "ACL not found")

    run(scene())


@pytest.mark.parametrize("has_digest", [False, True])
@pytest.mark.parametrize("loss", [deny_billing, distrust_root])
def test_reconnected_sidecar_keeps_its_callers_until_it_must_lose_one(loss, has_digest):
    async def scene():
        agent, before = await disconnected_and_revoked()
        before.digest = before.digest if has_digest else ""
        with connected(agent, before) as envoy:
            await asyncio.sleep(1)
            await allow_newcomer(agent)
            await asyncio.sleep(TOKEN_S + 1)
            assert (envoy.has, envoy.ended) == ({}, "")
            await loss(agent)
            await asyncio.sleep(1)
            assert (admitted(envoy), [*envoy.has[SECRET]]) == (set(), ["callers"])
            await write(Intention("1", "billing", "web", "allow"))(agent)
            await asyncio.sleep(1)
            assert admitted(envoy) == set()

    run(scene())


@pytest.mark.parametrize("loss", [deny_billing, distrust_root])
def test_sidecar_that_missed_a_loss_admits_no_caller_when_it_reconnects(loss):
    async def scene():
        agent, before = await disconnected_and_revoked()
        assert before.has.keys() == {*TYPES}
        await loss(agent)
        with connected(agent, before) as envoy:
            await asyncio.sleep(1)
            assert admitted(envoy) == set()

    run(scene())


def test_proxyless_server_only_loses_callers_if_the_default_token_cannot_read_intentions():
    async def scene():
        agent, _ = await start()
        await agent.mesh.offer.authority()
        resolver = agent.acl_resolver
        instances = new_instances(
            agent.config, agent.view, resolver, agent.readiness, agent.queries
        )
        proxies = Proxies(
            agent.local.running, agent.view, agent.mesh, resolver, instances, node_name="n1"
        )
        granted = proxies.callers(agent.mesh.known.table, "web")
        await deny_billing(agent)
        await allow_newcomer(agent)
        _, callers = await proxies.grpc_inputs("web", granted)
        assert (callers.allows_others, [*callers.exceptions]) == (False, ["shop"])

    run(scene())


def test_callers_within_others_are_those_that_both_allow():
    exceptions = {}, {"a": "1"}, {"a": "1", "b": "2"}, {"b": "2"}
    every = [Callers(*fields) for fields in product((False, True), exceptions)]
    for one, other, name in product(every, every, "abc"):
        assert one.within(other).allows(name) == (one.allows(name) and other.allows(name))
