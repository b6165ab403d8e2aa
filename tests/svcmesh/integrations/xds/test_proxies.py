"""Changes to a sidecar's inputs reach its Envoy without a restart."""

import asyncio
from typing import Any

import pytest

from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.integrations.xds.delta import DeltaStream
from svcmesh.integrations.xds.instances import TOKEN_S
from svcmesh.integrations.xds.listeners import ROUTE
from svcmesh.integrations.xds.messages import (
    CLUSTER,
    ENDPOINTS,
    LISTENER,
    Request,
)
from svcmesh.integrations.xds.proxies import GrpcMaker, Proxies
from svcmesh.integrations.xds.sidecars import ANY_ADDRESS
from svcmesh.integrations.xds.stream import DiscoveryStream
from svcmesh.integrations.xds.tls import SECRET
from svcmesh.lib.golang.protobuf import message, nested_fields_untrusted, text, text_untrusted
from svcmesh.mesh.records import ConfigEntry, Intention
from tests.support.builders import new_instances, new_service_endpoints
from tests.support.virtual import run
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.integrations.xds.envoy import (
    UPSTREAM,
    Change,
    Envoy,
    another_root,
    connected,
    register,
    write,
)

QUERY = {"DestinationType": "prepared_query", "DestinationName": "near", "LocalBindPort": 9001}


@pytest.mark.parametrize(
    ("change", "type_url", "name"),
    [
        (write(Intention("i", "api", "web", "deny")), SECRET, "callers"),
        (write(Intention("i", "*", "*", "deny")), ROUTE, "inbound"),
        (write(ConfigEntry("service-defaults", "web", {"Protocol": "http"})), LISTENER, "inbound"),
        (write(ConfigEntry("service-defaults", "db", {"Protocol": "grpc"})), CLUSTER, "db.connect"),
        (write(ConfigEntry("proxy-defaults", "global", {"Config": {"bind_port": 1}})),
         LISTENER, "inbound"),
        (lambda agent: agent.queries.create({"Name": "near", "Service": {"Service": "db"}}),
         CLUSTER, "near.query"),
        (lambda agent: register(agent, {**UPSTREAM, "LocalBindPort": 9002}),
         LISTENER, "out-127.0.0.1:9002"),
        (another_root, SECRET, "roots"),
    ],
)  # fmt: skip
def test_change_is_pushed_to_the_sidecar(change: Change, type_url: str, name: str) -> None:
    async def scene() -> None:
        agent = FakeAgent()
        await register(agent, UPSTREAM, QUERY)
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            before = envoy.has[type_url].get(name)
            await change(agent)
            await asyncio.sleep(0.021)
            assert envoy.has[type_url][name] != before

    run(scene())


def test_sidecar_gets_an_intention_at_once_and_a_change_of_the_catalog_whole() -> None:
    async def scene() -> None:
        agent = FakeAgent()
        await register(agent, UPSTREAM)
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            callers, listeners = envoy.has[SECRET]["callers"], envoy.has[LISTENER]
            await write(Intention("i", "api", "web", "deny"))(agent)
            await asyncio.sleep(0.001)
            assert envoy.has[SECRET]["callers"] != callers
            await asyncio.sleep(1)
            await register(agent)
            await asyncio.sleep(0.01)
            assert envoy.has[LISTENER].keys() == listeners.keys()
            await register(agent, {**UPSTREAM, "LocalBindPort": 9002})
            await asyncio.sleep(0.011)
            assert "out-127.0.0.1:9002" in envoy.has[LISTENER]

    run(scene())


def test_burst_of_changes_reaches_the_sidecar_in_few_updates() -> None:
    async def scene() -> None:
        agent, seen = FakeAgent(), set()
        await register(agent)
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            for number in range(30):
                await write(Intention(f"i{number}", f"api{number}", "web", "deny"))(agent)
                await asyncio.sleep(0.001)
                seen.add(envoy.has[SECRET]["callers"])
            await asyncio.sleep(0.02)
            assert len(seen) == 2
            assert envoy.has[SECRET]["callers"] not in seen

    run(scene())


def test_ignored_settings_are_logged_when_added_and_removed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scene() -> None:
        agent = FakeAgent()
        await register(agent, UPSTREAM | {"Config": {"limits": {"x": 1}}})
        with connected(agent):
            await asyncio.sleep(1)
            await register(agent, UPSTREAM)
            await asyncio.sleep(1)

    run(scene())
    ignored = [line for line in caplog.messages if "ignored settings: " in line]
    assert [line.partition("ignored settings: ")[2] for line in ignored] == [
        "Config.limits.x of the upstream db", "none"
    ]  # fmt: skip


def test_change_during_certificate_signing_is_not_lost() -> None:
    async def scene() -> None:
        agent = FakeAgent()
        await register(agent)
        find = agent.mesh.leaves.find

        async def slowly(service: str, token: str) -> Any:
            found = await find(service, token)
            await asyncio.sleep(1)
            return found

        agent.mesh.leaves.find = slowly
        with connected(agent) as envoy:
            await asyncio.sleep(0.5)
            await register(agent, UPSTREAM)
            await asyncio.sleep(5)
            assert "out-127.0.0.1:9000" in envoy.has[LISTENER]

    run(scene())


def test_stream_stays_open_while_the_token_cannot_be_resolved() -> None:
    async def scene() -> None:
        tokens = Tokens({"of-web": "service:w:web"}, slow=("of-web",))
        agent = agent_with_acls(tokens)
        await register(agent)
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            # Another sidecar of the same service has since presented a different token.
            await agent.mesh.leaves.find("web", "of-other")
            tokens.is_unavailable = True
            await asyncio.sleep(TOKEN_S + 1)
            await register(agent, UPSTREAM)
            tokens.is_unavailable = False
            await asyncio.sleep(2)
            assert (envoy.ended, "out-127.0.0.1:9000" in envoy.has[LISTENER]) == ("", True)

    run(scene())


def test_non_sidecar_envoy_sees_what_its_token_may_read(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scene() -> None:
        agent = agent_with_acls(Tokens({"of-web": "service:r:* node:r:*", "anonymous": ""}))
        assert agent.acl_resolver is not None
        await agent.acl_resolver.refresh()
        agent.put_own(ServiceRecord("db", "db", port=5432))
        instances = new_instances(
            agent.config, agent.view, agent.acl_resolver, agent.readiness, agent.queries
        )
        endpoints = new_service_endpoints(agent.config, agent.view, instances)
        for token, sees in ("of-web", True), ("", False):
            envoy = Envoy()
            envoy.token = token
            DiscoveryStream(envoy, endpoints, None).handle_request(
                Request(ENDPOINTS, frozenset({"db"}), "", "edge")
            )
            await asyncio.sleep(1)
            assert (b"127.0.0.9" in envoy.has[ENDPOINTS]["db"]) is sees
        endpoints.follow("db", lambda _: None, "of-nobody")
        await asyncio.sleep(10)
        await endpoints.close()
        assert agent.acl_resolver.denial_log.counted["refused.unknown-token"] == 1

    run(scene())
    assert "denied an xDS subscription to db: ACL not found" in caplog.messages


def test_denial_drains_only_the_lane_in_which_the_caller_is_connected() -> None:
    def chains(envoy: Envoy) -> set[bytes]:
        return {*nested_fields_untrusted(envoy.has[LISTENER]["inbound"], 2, 3)}

    async def scene() -> None:
        agent = FakeAgent()
        await register(agent)
        with connected(agent) as envoy:
            agent.mesh.drains.note_open("web-proxy", "shop", "lane1", opened_s_utc=1.0)
            await asyncio.sleep(1)
            before = chains(envoy)
            await write(Intention("i", "api", "web", "deny"))(agent)
            await asyncio.sleep(1)
            assert chains(envoy) == before
            # The report of a connection can arrive after the denial.
            agent.mesh.drains.note_open("web-proxy", "api", "lane2", opened_s_utc=1.0)
            await asyncio.sleep(1)
            (drained,) = before - chains(envoy)
            assert b"lane2.svcmesh" in drained

    run(scene())


@pytest.mark.parametrize("is_delta", [False, True])
@pytest.mark.parametrize("has_listeners", [False, True])
def test_unregistered_proxy_keeps_its_listeners_and_reconnects_once_registered(
    is_delta: bool, has_listeners: bool
) -> None:
    async def scene() -> None:
        agent, envoy = FakeAgent(), Envoy()
        instances = new_instances(
            agent.config, agent.view, agent.acl_resolver, agent.readiness, agent.queries
        )
        endpoints = new_service_endpoints(agent.config, agent.view, instances)
        proxies = Proxies(
            agent.local.running,
            agent.view,
            agent.mesh,
            agent.acl_resolver,
            instances,
            node_name="n1",
        )
        node = text(1, "web-proxy")
        if is_delta:
            held = message(5, text(1, "inbound"), text(2, "1")) if has_listeners else b""
            request = message(1, node) + text(2, LISTENER) + held
        else:
            request = text(1, "1" if has_listeners else "") + message(2, node) + text(4, LISTENER)
        stream = (DeltaStream if is_delta else DiscoveryStream)(envoy, endpoints, proxies)
        stream.receive(request)
        await asyncio.sleep(1)
        assert (envoy.has, envoy.ended) == ({} if has_listeners else {LISTENER: {}}, "")
        await register(agent)
        await asyncio.sleep(1)
        assert "reconnect" in envoy.ended
        stream.close()

    run(scene())


@pytest.mark.parametrize(
    ("registered", "bound"),
    [("127.0.0.1", "127.0.0.1"), ("192.0.2.77", ANY_ADDRESS), ("web.example", ANY_ADDRESS)],
)
def test_sidecar_binds_its_registered_address_only_if_this_host_has_it(
    registered: str, bound: str
) -> None:
    async def scene() -> None:
        agent = FakeAgent()
        await register(agent, Address=registered)
        with connected(agent) as envoy:
            await asyncio.sleep(1)
            assert text_untrusted(envoy.has[LISTENER]["inbound"], 2, 2, 1, 2) == bound

    run(scene())


def test_sidecar_gets_no_listeners_while_its_prepared_query_may_not_be_synced() -> None:
    async def scene() -> None:
        agent = FakeAgent()
        agent.readiness = Readiness(Sync.SYNCING)
        await register(agent, QUERY)
        with connected(agent) as envoy:
            await asyncio.sleep(3)
            assert envoy.has == {}
            agent.readiness.change(Sync.COMPLETE)
            await asyncio.sleep(3)
            assert "inbound" in envoy.has[LISTENER]

    run(scene())


def test_grpc_server_listener_changes_only_when_a_caller_loses_access() -> None:
    async def scene() -> None:
        agent = FakeAgent()
        await agent.mesh.leaves.find("db", "")
        instances = new_instances(
            agent.config, agent.view, agent.acl_resolver, agent.readiness, agent.queries
        )
        proxies = Proxies(
            agent.local.running,
            agent.view,
            agent.mesh,
            agent.acl_resolver,
            instances,
            node_name="n1",
        )
        maker = GrpcMaker(proxies, "db", lambda _: None, "dc1")
        asked = {LISTENER: frozenset({"server/127.0.0.1:1"}), ROUTE: frozenset({"server/0"})}
        made = [await maker.make("", asked)]
        for intention in Intention("1", "*", "db", "deny"), Intention("2", "web", "db", "allow"):
            await write(intention)(agent)
            made.append(await maker.make("", asked))
        initial, denied, allowed = made
        assert initial[LISTENER] != denied[LISTENER] == allowed[LISTENER]
        assert denied[ROUTE] != allowed[ROUTE]

    run(scene())


@pytest.mark.parametrize(
    ("node", "name", "is_answered"),
    [
        ("web-sidecar-proxy", "db.connect", False),
        ("web-proxy", "db.connect", False),
        ("edge", "db", True),
    ],
)
def test_unregistered_sidecar_keeps_its_endpoints(node: str, name: str, is_answered: bool) -> None:
    async def scene() -> None:
        agent, envoy = FakeAgent(), Envoy()
        view, resolver = agent.view, agent.acl_resolver
        instances = new_instances(agent.config, view, resolver, agent.readiness, agent.queries)
        endpoints = new_service_endpoints(agent.config, view, instances)
        proxies = Proxies(
            agent.local.running, view, agent.mesh, resolver, instances, node_name="n1"
        )
        stream = DiscoveryStream(envoy, endpoints, proxies)
        stream.handle_request(Request(CLUSTER, frozenset(), "", node, has_resources=True))
        stream.handle_request(Request(ENDPOINTS, frozenset({name}), "", node, has_resources=True))
        await asyncio.sleep(1)
        assert bool(envoy.has) is is_answered
        stream.close()
        await endpoints.close()

    run(scene())


def open_stream(agent: FakeAgent, stream_type: Any, client: Envoy) -> Any:
    view, resolver = agent.view, agent.acl_resolver
    instances = new_instances(agent.config, view, resolver, agent.readiness, agent.queries)
    proxies = Proxies(agent.local.running, view, agent.mesh, resolver, instances, node_name="n1")
    return stream_type(client, new_service_endpoints(agent.config, view, instances), proxies)


def test_grpc_server_gets_its_intentions_if_only_an_earlier_request_had_the_node_id() -> None:
    async def scene() -> None:
        agent, client = FakeAgent(), Envoy()
        await agent.mesh.leaves.find("db", "")
        await write(Intention("deny-web", "web", "db", "deny"))(agent)
        stream = open_stream(agent, DiscoveryStream, client)
        # The application calls a service outside the mesh before it starts its server.
        stream.handle_request(Request(LISTENER, frozenset({"cache"}), "", "db"))
        stream.handle_request(Request(LISTENER, frozenset({"cache", "server/127.0.0.1:1"}), ""))
        stream.handle_request(Request(ROUTE, frozenset({"server/0"}), ""))
        await asyncio.sleep(1)
        assert b"deny-web" in client.has[ROUTE]["server/0"]
        stream.close()

    run(scene())


@pytest.mark.parametrize("unsubscribes", [False, True])
@pytest.mark.parametrize(
    ("type_url", "name"), [(ROUTE, "inbound"), (SECRET, "leaf"), (ENDPOINTS, "db.connect")]
)
def test_delta_client_gets_a_resource_whenever_it_subscribes_to_it(
    type_url: str, name: str, unsubscribes: bool
) -> None:
    async def scene() -> None:
        agent, envoy, answers = FakeAgent(), Envoy(), list[bytes]()
        envoy.send = answers.append
        await register(agent, UPSTREAM)
        stream = open_stream(agent, DeltaStream, envoy)
        subscription = message(1, text(1, "web-proxy")) + text(2, type_url) + text(3, name)
        stream.receive(subscription)
        await asyncio.sleep(1)
        if unsubscribes:
            stream.receive(text(2, type_url) + text(4, name))
            await asyncio.sleep(1)
        answers.clear()
        stream.receive(subscription)
        await asyncio.sleep(1)
        assert [text_untrusted(one, 2, 3) for one in answers] == [name]
        stream.close()

    run(scene())
