"""The wiring of the agent's DNS server to its settings, catalog and ACLs, without sockets."""

import asyncio
from unittest.mock import AsyncMock, Mock, patch

import pytest

from dnsserver import DnsServer, PendingLookup
from dnsserver.driver.recursion import LOOP_REASON, Failure
from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.resolver import UNKNOWN
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import Kind, ServiceRecord
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.dns.server import UNRESOLVED_REPORT_S, WARM_UP_S_MAX, DnsRuntime
from svcmesh.dns.sockets import dns_socket_names
from svcmesh.net.rpc.token_context import TOKEN
from tests.dnsserver.fakes import Client, wire_name
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.fakes import DEFAULT_CONFIG, config
from tests.svcmesh.dns.remote_datacenter import RemoteDatacenter, web
from tests.svcmesh.routing.fakes import set_policy


class Agent:
    """A `DnsRuntime` with a mock listener. Its catalog and its server each have one `web`."""

    def __init__(
        self, sync=Sync.COMPLETE, *, resolver=None, external=None, settings=DEFAULT_CONFIG
    ):
        self.local, self.server = RemoteDatacenter(), RemoteDatacenter()
        self.catalog = Mock(view=self.local.view, readiness=Readiness(sync), lost_identity=False)
        self.listener = Mock(DnsServer, recursor_failures=[])
        with patch("svcmesh.dns.server.DnsServer", return_value=self.listener) as new_listener:
            self.dns = DnsRuntime(
                settings, self.catalog, Mock(), self.server, self.server, resolver, external, None
            )
        self.directory = new_listener.call_args.args[0]
        self.on_unresolved = new_listener.call_args.kwargs["on_unresolved"]


def resolver_with(authorizer: Authorizer | None) -> Mock:
    return Mock(dns=Mock(authorizer=authorizer), tokens=Mock(dns="secret"))


def change_permissions(resolver: Mock, authorizer: Authorizer | None) -> None:
    resolver.dns.authorizer = authorizer
    resolver.dns.listen.call_args.args[0]()


@in_virtual_time
@pytest.mark.parametrize("denying", [None, UNKNOWN.authorizer, Authorizer(())])
async def test_names_are_visible_only_while_the_dns_token_can_read_them(denying):
    agent = Agent(resolver=(resolver := resolver_with(denying)))
    assert agent.directory.node("n1") is None
    resolver.hide_from_dns.assert_called_once()
    for authorizer, count in (EVERYTHING, 1), (denying, 0):
        change_permissions(resolver, authorizer)
        assert len(agent.directory.service("web", None)) == count
    assert agent.listener.reconfigure.call_count == 2, "discards the cached responses"


@in_virtual_time
async def test_hidden_policy_is_reported_as_a_denial():
    agent = Agent(resolver=(resolver := resolver_with(Authorizer(()))))
    set_policy(agent.local.view, "api", "web=1")
    assert agent.directory.route("api", None, "") is None
    assert resolver.hide_from_dns.call_args.args[0].name == "api"


@in_virtual_time
async def test_waiting_query_continues_as_soon_as_the_token_resolves():
    agent, loop = Agent(resolver=(resolver := resolver_with(None))), asyncio.get_running_loop()
    loop.call_later(0.5, change_permissions, resolver, EVERYTHING)
    assert (await agent.directory.ready(), loop.time()) == (True, 0.5)


@in_virtual_time
async def test_syncing_agent_asks_a_server_only_with_a_known_token():
    agent = Agent(Sync.SYNCING, resolver=(resolver := resolver_with(UNKNOWN.authorizer)))
    tokens, send = [], agent.server.call
    agent.server.call = lambda *args, **more: tokens.append(TOKEN.get()) or send(*args, **more)
    assert await agent.directory.before_sync.service("db", None) is None
    change_permissions(resolver, EVERYTHING)
    assert await agent.directory.before_sync.node("n1") is not None
    assert tokens == ["secret"]


@in_virtual_time
@pytest.mark.parametrize(
    ("state", "count"), [("syncing", 2), ("catching up", 2), ("leaving", 1), ("replaced", 1)]
)
async def test_unready_agent_offers_its_own_instances_only_while_it_starts(state, count):
    agent = Agent(Sync.SYNCING)
    agent.local.service("web-2")
    agent.catalog.replica.is_ready = state in ("catching up", "leaving")
    agent.catalog.lost_identity = state == "replaced"
    if state == "catching up":
        agent.catalog.readiness.start_catch_up = lambda: None
        agent.catalog.readiness.note_server_answer()
        agent.catalog.readiness.change(Sync.COMPLETE)
    assert len(await agent.directory.before_sync.service("web", None)) == count


@in_virtual_time
async def test_reloaded_only_passing_applies_to_local_remote_and_startup_lookups():
    agent = Agent(Sync.SYNCING)
    for source in agent.local, agent.server:
        source.service("web-2")
        source.check("warning")

    async def counts() -> list[int]:
        early = await agent.directory.before_sync.service("web", None)
        return [
            *map(len, (agent.directory.service("web", None), await web(agent.dns.others), early))
        ]

    assert await counts() == [2, 2, 2]
    agent.dns.reconfigure(config(hcl="dns_config { only_passing = true }"))
    assert await counts() == [1, 1, 1]


@in_virtual_time
@pytest.mark.parametrize(("setting", "omitted"), [("true", {"n1"}), ("false", set())])
async def test_omit_suspected_nodes_applies_from_the_start(setting, omitted):
    agent = Agent(settings=config(hcl=f"dns_config {{ omit_suspected_nodes = {setting} }}"))
    agent.local.view.suspects.update("n1", is_suspected=True)
    assert set(agent.directory.suspects) == omitted


@in_virtual_time
async def test_cached_nxdomain_is_discarded_when_the_catalog_is_in_doubt():
    agent = Agent()
    agent.local.check("critical")
    client = Client(agent.directory)
    assert client.ask("web.service.consul").rcode == "NXDOMAIN"
    agent.catalog.readiness.change(Sync.PARTIAL)
    assert client.ask("web.service.consul").rcode == "SERVFAIL"


@in_virtual_time
@pytest.mark.parametrize("token", ["", "secret"])
async def test_external_source_replaces_the_lookups_and_can_discard_their_results(token):
    external = Mock(wrap_calls=lambda _: RemoteDatacenter())
    agent = Agent(external=external, resolver=resolver_with(EVERYTHING) if token else None)
    assert agent.directory is external.wrap_directory.return_value
    assert external.wrap_directory.call_args.args[1]() == token
    assert (len(await web(agent.dns.others)), agent.server.calls) == (1, [])
    external.listen.call_args.args[0]()
    assert isinstance(agent.dns.others.service("dc2", "web", None), PendingLookup)


@in_virtual_time
async def test_warm_up_ends_with_the_sync_or_at_its_time_limit():
    assert Agent().dns.has_warmed_up()
    dns = Agent(Sync.SYNCING).dns
    for _ in range(2):
        assert not dns.has_warmed_up()
        await asyncio.sleep(WARM_UP_S_MAX / 2)
    assert dns.has_warmed_up()


@in_virtual_time
async def test_closing_drains_the_listener_first_and_ends_all_lookups():
    agent = Agent(Sync.SYNCING)
    agent.dns.remote_targets.close = AsyncMock()
    await agent.dns.start()
    await web(agent.dns.others)
    agent.server.silent = True
    await agent.directory.before_sync.node("n1")
    await agent.dns.close()
    assert [name for name, *_ in agent.listener.method_calls] == ["start", "drain", "close"]
    agent.dns.remote_targets.close.assert_awaited_once()
    assert len(asyncio.all_tasks()) == 1


@in_virtual_time
async def test_dead_and_looping_recursors_are_reported_separately():
    agent = Agent()
    reasons = "refused", "refused", LOOP_REASON
    agent.listener.recursor_failures = [Failure(("192.0.2.1", 53), 0, one) for one in reasons]
    facts = agent.dns.facts()
    assert (len(facts.dead_recursors), len(facts.looping_recursors)) == (2, 1)


@in_virtual_time
@pytest.mark.parametrize("address", ["db.example", "db.example."])
async def test_unresolved_host_is_reported_until_it_is_deregistered_or_unused(address):
    agent = Agent()
    agent.local.put(Kind.SERVICE, "db", ServiceRecord("db", "db", address=address))
    agent.on_unresolved(wire_name(address))
    assert agent.dns.facts().unresolved_host == "db.example"
    agent.local.put(Kind.SERVICE, "db", None)
    assert agent.dns.facts().unresolved_host == ""
    agent.on_unresolved(wire_name("remote.example"))
    assert agent.dns.facts().unresolved_host == "remote.example"
    await asyncio.sleep(UNRESOLVED_REPORT_S)
    assert agent.dns.facts().unresolved_host == ""


@pytest.mark.parametrize(("port", "count"), [(8600, 2), (0, 0), (-1, 0)])
def test_sockets_are_kept_across_restarts_only_while_dns_is_enabled(port, count):
    assert len(dns_socket_names(config(hcl=f"ports {{ dns = {port} }}"))) == count
